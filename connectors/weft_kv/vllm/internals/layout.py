"""The layout that weft asks of a KV cache on a GPU: the layers of a block side by side, so that it is one copy.

vLLM cannot split such blocks for a kernel that takes smaller ones, and does not start then (``v1/worker/utils.py``).
"""

from __future__ import annotations

import inspect
import logging
from typing import Any

from vllm.config import set_current_vllm_config
from vllm.platforms import current_platform
from vllm.v1.kv_cache_interface import AttentionSpec

from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.core import Core

logger = logging.getLogger("vllm.weft")


def preferred() -> str | None:
    """Return the layout for the engine that is starting; ``None`` leaves it to vLLM."""
    try:
        is_safe = current_platform.is_cuda() and not _is_one_of_several() and all(Core().on_ranks(_takes_whole_pages))
    except Exception as error:
        logger.info("weft leaves the layout of the KV cache to vLLM: %s", error)
        return None
    return "BLHNC" if is_safe else None


def _takes_whole_pages(worker: Any) -> bool:  # noqa: ANN401 - vLLM has no types here
    """Whether the kernels of all layers take their pages as they are. vLLM enlarges pages of unequal sizes later."""
    layers = worker.vllm_config.compilation_config.static_forward_context
    with set_current_vllm_config(worker.vllm_config):
        specs = versions.layer_specs(worker)
        return len({(spec.block_size, spec.page_size_bytes) for spec in specs.values()}) == 1 and all(
            isinstance(spec, AttentionSpec) and versions.kernel_tokens(layers[name], name, spec) == spec.block_size
            for name, spec in specs.items()
        )


def _is_one_of_several() -> bool:
    """Whether vLLM's ``MultiConnector`` asks, which does not start if its connectors ask for different layouts."""
    return sum(frame.function == "get_required_kvcache_layout" for frame in inspect.stack(context=0)) > 1
