"""Finds the buffers of SGLang's KV cache, as of SGLang 1.0.1 and 1.0.2, and which ranks have the same bytes in them.

SGLang describes only some families of models to a linker. For the others, weft reads what their pools declare to the host cache.
A pool of an unknown class may have further state, and is refused.
"""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import torch
from sglang.srt.layers.radix_attention import RadixAttention
from sglang.srt.mem_cache import device_pool_info as declared
from sglang.srt.mem_cache.hybrid_cache.linker_pool_assembler import resolve_hybrid_device_pool_group
from sglang.srt.mem_cache.memory_pool import HybridLinearKVPool

from weft_kv.sglang.linker.pool import Buffer, DevicePool, buffer_of
from weft_kv.sglang.pools import KV, STATE, WINDOW
from weft_kv.sglang.unsupported import UnsupportedError

DECLARING: Final = frozenset({"MHATokenToKVPool", "MHATokenToKOnlyPool", "MLATokenToKVPool", "DSATokenToKVPool"})
"""Classes of pools that declare all that they have."""

ADVICE: Final = "add --enable-hierarchical-cache, with which weft is SGLang's storage backend"


class Description(NamedTuple):
    """A rank's KV cache."""

    pools: dict[str, DevicePool]
    repeats: int
    """So many consecutive ranks have the same bytes, except for recurrent states."""


def describe(params: Any, components: set[Any], model: torch.nn.Module, ranks: int) -> Description:
    """Raises ``UnsupportedError`` for a cache that weft cannot copy."""
    cache = params.token_to_kv_pool_allocator.get_kvcache()
    parts = list(_parts_of(cache))
    buffers: defaultdict[str, list[Buffer]] = defaultdict(list)
    if all(type(part).__name__ in DECLARING for _, part in parts):
        infos = [(name, part, info.buffer_info) for name, part in parts for info in part.get_device_pool_infos()]
        if isinstance(cache, HybridLinearKVPool):
            infos += [(KV, cache, info.buffer_info) for info in cache.get_device_pool_infos()]
        for name, part, info in infos:
            buffers[name] += _buffers_of(info, part.dtype)
        if any(str(component) == STATE for component in components):
            buffers[STATE] += _states_of(params.token_to_kv_pool_allocator.state)
        kinds = {type(info) for _, _, info in infos}
        is_latent = declared.MLABufferInfo in kinds and declared.MHABufferInfo not in kinds
        repeats = ranks if is_latent else math.gcd(ranks, _repeats_of_heads(model)) if kinds == {declared.MHABufferInfo} else 1
    else:
        group = _group_of(cache, params, components)
        for entry in group.entries:
            rows_each = entry._row_span  # noqa: SLF001 - it has no public name
            buffers[str(entry.indices_from_pool)] += [buffer_of(one, rows_each) for one in entry.kv_buffer if one.numel()]
        repeats = ranks if group.rank_replicated else 1
    needed = {KV if str(component) == "full" else str(component) for component in components}
    if {name for name, own in buffers.items() if own} != needed or KV not in needed:
        message = f"--weft finds no pages for one of the parts of this model's cache, {sorted(needed)}: {ADVICE}"
        raise UnsupportedError(message)
    layout = getattr(parts[0][1], "kv_cache_layout", "nhd")
    pools = {name: DevicePool(buffers[name], 1 if name == STATE else params.page_size, layout) for name in sorted(needed)}
    return Description(pools, repeats)


def _parts_of(cache: Any) -> Iterator[tuple[str, Any]]:
    """Yield the pools of which a cache consists, each with the name of the one whose indices it uses."""
    if type(cache).__name__ == "SWAKVPool":
        yield KV, cache.full_kv_pool
        yield WINDOW, cache.swa_kv_pool
    elif type(cache).__name__ == "MiniMaxSparseKVPool":
        yield from ((KV, part) for part in (cache.main_pool, cache.index_kv_pool, cache.index_k_pool) if part is not None)
    else:
        yield KV, cache.full_kv_pool if isinstance(cache, HybridLinearKVPool) else cache


def _buffers_of(info: Any, dtype: torch.dtype) -> list[Buffer]:
    """``dtype``: that of the pool, which declares numbers of 8 bits as integers."""
    if isinstance(info, declared.IndexKeyBufferInfo):
        return [buffer_of(one) for one in info.page_views()]
    if isinstance(info, declared.MHABufferInfo) and info.scales is None:
        rows_each = info.page_size if info.buffers.layout is declared.KVBufferLayout.NHD else 1
        return [buffer_of(one, rows_each, dtype) for one in (*info.buffers.k, *info.buffers.v)]
    if isinstance(info, declared.MLABufferInfo) and info.scales is None and len(info.buffers) == info.device_layer_num:
        return [buffer_of(one, info.page_size, torch.uint8 if info.packed_fp8 else dtype) for one in info.buffers if one.numel()]
    message = f"--weft cannot copy this model's {type(info).__name__}, or its scales: {ADVICE}"
    raise UnsupportedError(message)


def _states_of(state: Any) -> list[Buffer]:
    if state.ckpt_pool is not None:
        message = "--weft cannot copy recurrent states of 8 bits: leave out --enable-int8-mamba-checkpoint"
        raise UnsupportedError(message)
    (info,) = (one.buffer_info for one in state.pool.get_device_pool_infos())
    layers = [layer for tensor in (info.temporal, *info.conv) for layer in tensor]
    return [buffer_of(one) for one in (*layers, *info.extra_checkpoint_buffers) if one.numel()]


def _group_of(cache: Any, params: Any, components: set[Any]) -> Any:
    try:
        return resolve_hybrid_device_pool_group(kvcache=cache, page_size=params.page_size, params=params, components=components)
    except (ValueError, AssertionError) as error:
        message = f"--weft cannot copy this model's {type(cache).__name__} ({error}): {ADVICE}"
        raise UnsupportedError(message) from error


def _repeats_of_heads(model: torch.nn.Module) -> int:
    """With fewer heads than ranks, SGLang's projections give consecutive ranks the same one."""
    layers = [one for one in model.modules() if any(isinstance(child, RadixAttention) for child in one.children())]
    each = [math.gcd(*(getattr(part, "num_kv_head_replicas", 0) for part in layer.modules())) or 1 for layer in layers]
    return math.gcd(*each) or 1
