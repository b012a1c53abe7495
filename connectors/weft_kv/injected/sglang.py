"""Weft's plugin of SGLang: adds weft to its arguments, if the flag ``--weft`` or the pod's label asks for that."""

from __future__ import annotations

import argparse
import copy
import importlib
import logging
import os
from collections.abc import Callable
from functools import partial
from typing import Any

from weft_kv import endpoint, off, sglang_flags
from weft_kv.injected import failures
from weft_kv.injected.start import Start

logger = logging.getLogger("sglang.weft")

Refusal = Callable[[dict[str, Any]], str]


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
            given = vars(args)
            refusal = partial(_refusal, partial(create, cls), given) if hasattr(cls, "resolve_once") else lambda _added: ""
            args = argparse.Namespace(**given | (_of_pod(start, given, refusal) if start else _of_flag(given, refusal)))
        except Exception:
            logger.exception("weft is off, and the engine runs without it: its arguments are not as weft expects")
        return create(cls, args)

    arguments.add_cli_args = staticmethod(add_cli_args)
    arguments.from_cli_args = classmethod(from_cli_args)


def _of_flag(given: dict[str, Any], refusal: Refusal) -> dict[str, Any]:
    if (settings := given.get("weft")) is None:
        return {}
    if isinstance(chosen := sglang_flags.choose(given, settings, refusal), str):
        off.report(logger, endpoint.placed(settings, _address(given), None, owner=off), chosen, models=_models(given))
        return {}
    return chosen


def _of_pod(start: Start, given: dict[str, Any], refusal: Refusal) -> dict[str, Any]:
    start.await_signal()
    if "WeftStorage" in (given["hicache_storage_backend_extra_config"] or ""):
        return {}
    settings = start.settings | (given.get("weft") or {})
    if isinstance(chosen := start.begin(hosts=given["nnodes"]) or sglang_flags.choose(given, settings, refusal), str):
        start.leave_out(logger, chosen, _address(given), _models(given))
        return {}
    return chosen


def _refusal(create: Callable[[argparse.Namespace], Any], given: dict[str, Any], added: dict[str, Any]) -> str:
    """Which arguments go together depends on the model, so SGLang resolves a copy of them. That logs, and sets variables."""
    environment, silenced = dict(os.environ), logging.root.manager.disable
    trial = argparse.Namespace(**copy.deepcopy(given | added))
    logging.disable()
    try:
        create(trial).resolve_once()
    except Exception as error:
        return f"its check: {error}"
    finally:
        logging.disable(silenced)
        for name in os.environ.keys() - environment.keys():
            del os.environ[name]
        os.environ.update(environment)
    return ""


def _address(given: dict[str, Any]) -> endpoint.Address:
    return endpoint.Address(given["host"], given["port"], bool(given["ssl_certfile"]))


def _models(given: dict[str, Any]) -> list[str]:
    return [] if given["node_rank"] else [given["served_model_name"] or given["model_path"]]
