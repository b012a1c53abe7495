"""Weft's plugin of vLLM: does what has to happen while a rank builds its model, long before a connector exists.

vLLM loads it in all of its processes. In an engine without weft, it changes nothing, unless the pod asks for weft.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from weft_kv import repacked, staging
from weft_kv.injected import vllm as injected
from weft_kv.settings import Settings

logger = logging.getLogger("vllm.weft")


@functools.cache
def install() -> None:
    """Observe the layers that this process builds from now on, and let vLLM find the connector by its name alone."""
    injected.install()
    torch.nn.modules.module.register_module_parameter_registration_hook(_on_parameter)
    try:
        from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory  # noqa: PLC0415 - it may have moved

        KVConnectorFactory.register_connector("WeftConnector", "weft_kv.vllm", "WeftConnector")
    except Exception as error:
        logger.warning('weft: to use its connector, set "kv_connector_module_path": "weft_kv.vllm" (%s)', error)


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
            for settings in _connectors(vars(transfer)):
                staging.reserve(parameter.device, settings.staging_bytes)
    except Exception:
        # The connector reports what it misses because of this.
        logger.debug("weft's plugin has failed", exc_info=True)


def _connectors(transfer: Mapping[str, Any]) -> Iterator[Settings]:
    """Yield the settings of weft's connector, also if it is one of several."""
    extra = transfer.get("kv_connector_extra_config", {})
    if transfer.get("kv_connector") == "WeftConnector":
        yield Settings.read(extra)
    for child in extra.get("connectors", ()):
        yield from _connectors(child)
