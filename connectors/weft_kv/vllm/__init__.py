"""Weft as a KV connector of vLLM, loaded without a patch.

::

    vllm serve MODEL --kv-transfer-config '{"kv_connector": "WeftConnector", "kv_role": "kv_both"}'

``connector`` passes vLLM's calls on to ``scheduler``, in the engine core, and to ``worker``, in each rank. They share a ``plan``,
and exchange ``orders``. ARCHITECTURE.md describes the packages.
"""

import functools
import importlib

from weft_kv.vllm import former_paths

__all__ = ["WeftConnector"]

WeftConnector: type
"""Imported on first use: it needs most of vLLM, which loads weft's plugin while it is being imported itself."""

former_paths.install()


@functools.cache
def __getattr__(name: str) -> object:
    if name not in __all__:
        message = f"module {__name__!r} has no attribute {name!r}"
        raise AttributeError(message)
    idle = importlib.import_module("weft_kv.vllm.idle")
    return idle.load("weft_kv.vllm.connector", name, idle.connector)
