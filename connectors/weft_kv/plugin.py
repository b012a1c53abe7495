"""Weft's plugin of vLLM: does what has to happen before a connector exists, while vLLM reads its arguments and builds its model.

vLLM loads it in all of its processes. In an engine without weft, it changes nothing, unless the pod asks for weft.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch

from weft_kv import staging
from weft_kv.errors import logged
from weft_kv.injected import failures
from weft_kv.injected import vllm as injected
from weft_kv.injected.start import Start
from weft_kv.settings import Settings
from weft_kv.vllm import bound_address
from weft_kv.vllm.internals import shutdown, startup, versions

logger = logging.getLogger("vllm.weft")


@functools.cache
def install() -> None:
    """Observe the layers that this process builds from now on, and let vLLM find the connector by its name alone."""
    startup.observe_arguments(_configure)
    if Start.of_pod():
        failures.watch(logging.getLogger("vllm"))
    torch.nn.modules.module.register_module_parameter_registration_hook(_on_parameter)
    try:
        startup.register_connector("WeftConnector", "weft_kv.vllm")
    except Exception as error:
        logger.warning('weft: to use its connector, set "kv_connector_module_path": "weft_kv.vllm" (%s)', error)


def _configure(arguments: object, as_given: Callable[[], object]) -> object:
    start = Start.of_pod()
    if start or "weft" in repr(getattr(arguments, "kv_transfer_config", None)).lower():
        with logged(logger, "routers may get a wrong URL for this engine: set WEFT_URL"):
            bound_address.note()
    config = injected.configure(start, arguments, as_given) if start else as_given()
    if (transfer := getattr(config, "kv_transfer_config", None)) is not None:
        with logged(logger, "a stop of this engine will lose the blocks that only its device has"):
            if any(given.get("write_back", True) for given in _connectors(vars(transfer))):
                shutdown.extend(config)
        with logged(logger, "a call that arrives while this engine stops may keep its server from exiting"):
            if list(_connectors(vars(transfer))) and versions.running() in versions.TESTED:
                shutdown.fail_unanswered_calls()
    return config


def _on_parameter(layer: torch.nn.Module, _name: str, parameter: torch.nn.Parameter) -> None:
    try:
        transfer = startup.transfer_config_of(layer)
        if "weft" not in repr(transfer).lower():
            return
        startup.observe_repacking(layer)
        if parameter.is_cuda:
            for given in _connectors(vars(transfer)):
                staging.reserve(parameter.device, Settings.read(given).staging_bytes)
    except Exception as error:
        _warn_once(repr(error))


@functools.lru_cache(maxsize=16)
def _warn_once(error: str) -> None:
    logger.warning("weft cannot observe how the model is built, and may not be able to read its weights: %s", error)


def _connectors(transfer: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """Yield the settings of weft's connector, also if it is one of several."""
    extra = transfer.get("kv_connector_extra_config", {})
    if transfer.get("kv_connector") == "WeftConnector":
        yield extra
    for child in extra.get("connectors", ()):
        yield from _connectors(child)
