"""Weft's plugin of vLLM: does what has to happen before a connector exists, while vLLM reads its arguments and builds its model.

vLLM loads it in all of its processes. In an engine without weft, it changes nothing, unless the pod asks for weft.
"""

from __future__ import annotations

import functools
import logging
import sys
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from weft_kv import repacked, shutdown, staging
from weft_kv.errors import logged
from weft_kv.injected import vllm as injected
from weft_kv.injected.start import Start
from weft_kv.settings import Settings

logger = logging.getLogger("vllm.weft")


@functools.cache
def install() -> None:
    """Observe the layers that this process builds from now on, and let vLLM find the connector by its name alone."""
    observe_arguments()
    torch.nn.modules.module.register_module_parameter_registration_hook(_on_parameter)
    try:
        from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory  # noqa: PLC0415 - it may have moved

        KVConnectorFactory.register_connector("WeftConnector", "weft_kv.vllm", "WeftConnector")
    except Exception as error:
        logger.warning('weft: to use its connector, set "kv_connector_module_path": "weft_kv.vllm" (%s)', error)


def observe_arguments() -> None:
    """Step in where arguments become a configuration. A process that does that has imported them before it loads plugins."""
    arguments = getattr(sys.modules.get("vllm.engine.arg_utils"), "EngineArgs", None)
    if arguments is None or not hasattr(arguments, "create_engine_config"):
        return
    create = arguments.create_engine_config

    @functools.wraps(create)
    def create_engine_config(self: Any, *args: Any, **kwargs: Any) -> Any:  # noqa: ANN401 - vLLM's
        as_given = functools.partial(create, self, *args, **kwargs)
        config = injected.configure(start, self, as_given) if (start := Start.of_pod()) else as_given()
        if (transfer := getattr(config, "kv_transfer_config", None)) is not None:
            with logged(logger, "a stop of this engine will lose the blocks that only its device has"):
                if any(given.get("write_back", True) for given in _connectors(vars(transfer))):
                    shutdown.extend(config)
            with logged(logger, "a call that arrives while this engine stops may keep its server from exiting"):
                if list(_connectors(vars(transfer))) and _is_tested():
                    shutdown.fail_unanswered_calls()
        return config

    arguments.create_engine_config = create_engine_config


def _is_tested() -> bool:
    from weft_kv.vllm import versions  # noqa: PLC0415 - its package imports most of vLLM

    return versions.running() in versions.TESTED


def _on_parameter(layer: torch.nn.Module, _name: str, parameter: torch.nn.Parameter) -> None:
    try:
        if getattr(layer, "quant_method", None) is None:
            return
        from vllm.config import get_current_vllm_config_or_none  # noqa: PLC0415 - vLLM loads plugins while it is being imported

        transfer = getattr(get_current_vllm_config_or_none(), "kv_transfer_config", None)
        if "weft" not in repr(transfer).lower():
            return
        method: type = type(layer.quant_method)
        repacked.observe(method)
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
