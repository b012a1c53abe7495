"""Where weft's plugin steps in before a connector exists. vLLM may still be importing itself, so imports of it are late."""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Callable
from typing import Any

from weft_kv import repacked


def register_connector(name: str, module: str) -> None:
    """Let vLLM find a connector by its name alone."""
    factory = importlib.import_module("vllm.distributed.kv_transfer.kv_connector.factory").KVConnectorFactory
    factory.register_connector(name, module, name)


def observe_arguments(configure: Callable[[Any, Callable[[], Any]], Any]) -> None:
    """Have a function make each configuration. It gets the ``EngineArgs``, and vLLM's own function for that.

    A process that makes one has imported that class before it loads plugins.
    """
    arguments = getattr(sys.modules.get("vllm.engine.arg_utils"), "EngineArgs", None)
    if arguments is None or not hasattr(arguments, "create_engine_config"):
        return
    create = arguments.create_engine_config

    @functools.wraps(create)
    def create_engine_config(self: Any, *args: Any, **kwargs: Any) -> Any:
        return configure(self, functools.partial(create, self, *args, **kwargs))

    arguments.create_engine_config = create_engine_config


def transfer_config_of(layer: object) -> Any:
    """Return the ``KVTransferConfig`` of the engine that is building a layer; ``None`` if no kernel could repack that."""
    if getattr(layer, "quant_method", None) is None:
        return None
    return getattr(importlib.import_module("vllm.config").get_current_vllm_config_or_none(), "kv_transfer_config", None)


def observe_repacking(layer: Any) -> None:
    """Have the checksums taken of the weights that leave such a layer."""
    method: type = type(layer.quant_method)
    _observe_method(method)


@functools.cache
def _observe_method(method: Any) -> None:
    method.process_weights_after_loading = repacked.observing(method.process_weights_after_loading)
