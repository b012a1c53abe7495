"""Adds weft as the storage of the hierarchical cache to the arguments of SGLang. This is weft's plugin of SGLang."""

from __future__ import annotations

import argparse
import importlib
import json
import logging
from typing import Any, Final

from weft_kv.endpoint import Address
from weft_kv.injected import failures
from weft_kv.injected.start import Start

logger = logging.getLogger("sglang.weft")

PAGE_TOKENS: Final = 64
"""A page is a block of weft. SGLang's default of one token would make each a few kilobytes."""

EXCLUSIVE: Final = ("hicache_storage_backend", "disable_radix_cache", "enable_lmcache", "enable_unified_cache_external_linker")
"""Arguments with which SGLang takes no further storage."""


def install() -> None:
    """Step in where the command line becomes the server's arguments."""
    if (start := Start.of_pod()) is None:
        return
    failures.watch(logging.getLogger("sglang"))
    arguments = importlib.import_module("sglang.srt.server_args").ServerArgs
    create = arguments.from_cli_args.__func__

    def from_cli_args(cls: type, args: argparse.Namespace) -> Any:  # noqa: ANN401 - SGLang's
        try:
            args = argparse.Namespace(**vars(args) | _changes(start, vars(args)))
        except Exception:
            logger.exception("weft is off, and the engine runs without it: its arguments are not as weft expects")
        return create(cls, args)

    arguments.from_cli_args = classmethod(from_cli_args)


def _changes(start: Start, given: dict[str, Any]) -> dict[str, Any]:
    start.await_signal()
    if "WeftStorage" in (given["hicache_storage_backend_extra_config"] or ""):
        return {}
    if reason := _conflict(given) or start.begin(hosts=given["nnodes"]):
        models = [] if given["node_rank"] else [given["served_model_name"] or given["model_path"]]
        start.leave_out(logger, reason, Address(given["host"], given["port"], bool(given["ssl_certfile"])), models)
        return {}
    backend = {"backend_name": "weft", "module_path": "weft_kv.sglang", "class_name": "WeftStorage", "interface_v1": 1}
    return {
        "page_size": given["page_size"] or PAGE_TOKENS,
        "enable_hierarchical_cache": True,
        "hicache_storage_backend": "dynamic",
        "hicache_storage_backend_extra_config": json.dumps(backend | {"weft": start.settings}),
    }


def _conflict(given: dict[str, Any]) -> str:
    if name := next(filter(given.get, EXCLUSIVE), None):
        return f"SGLang takes no further storage with --{name.replace('_', '-')}: leave that out"
    if given.get("disaggregation_mode") == "decode":
        return "an SGLang that only decodes has no prefix cache: remove the label weft/inject from its pod"
    return ""
