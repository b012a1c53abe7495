"""Weft's plugin of SGLang: adds weft to its arguments, if the flag ``--weft`` or the pod's label asks for that."""

from __future__ import annotations

import argparse
import importlib
import logging
from typing import Any

from weft_kv import endpoint, off, sglang_flags
from weft_kv.injected import failures
from weft_kv.injected.start import Start

logger = logging.getLogger("sglang.weft")


def install() -> None:
    """Step in where the command line becomes the server's arguments."""
    if start := Start.of_pod():
        failures.watch(logging.getLogger("sglang"))
    arguments = importlib.import_module("sglang.srt.server_args").ServerArgs
    declare, create = arguments.add_cli_args, arguments.from_cli_args.__func__

    def add_cli_args(parser: argparse.ArgumentParser) -> None:
        declare(parser)
        sglang_flags.declare(parser)

    def from_cli_args(cls: type, args: argparse.Namespace) -> Any:  # noqa: ANN401 - SGLang's
        try:
            args = argparse.Namespace(**vars(args) | (_of_pod(start, vars(args)) if start else _of_flag(vars(args))))
        except Exception:
            logger.exception("weft is off, and the engine runs without it: its arguments are not as weft expects")
        return create(cls, args)

    arguments.add_cli_args = staticmethod(add_cli_args)
    arguments.from_cli_args = classmethod(from_cli_args)


def _of_flag(given: dict[str, Any]) -> dict[str, Any]:
    if (settings := given.get("weft")) is None:
        return {}
    if reason := sglang_flags.conflict(given):
        off.report(logger, endpoint.placed(settings, _address(given), None, owner=off), reason, models=_models(given))
        return {}
    return sglang_flags.for_host_tier(given, settings)


def _of_pod(start: Start, given: dict[str, Any]) -> dict[str, Any]:
    start.await_signal()
    if "WeftStorage" in (given["hicache_storage_backend_extra_config"] or ""):
        return {}
    if reason := sglang_flags.conflict(given) or start.begin(hosts=given["nnodes"]):
        start.leave_out(logger, reason, _address(given), _models(given))
        return {}
    if (settings := given.get("weft")) is not None:
        return sglang_flags.for_host_tier(given, start.settings | settings)
    return sglang_flags.for_storage(given, start.settings)


def _address(given: dict[str, Any]) -> endpoint.Address:
    return endpoint.Address(given["host"], given["port"], bool(given["ssl_certfile"]))


def _models(given: dict[str, Any]) -> list[str]:
    return [] if given["node_rank"] else [given["served_model_name"] or given["model_path"]]
