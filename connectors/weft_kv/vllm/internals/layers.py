"""The layers of a rank's KV cache: as views of pages for the rank, and as a description for the scheduler."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import torch
from vllm.config import VllmConfig
from vllm.v1.kv_cache_interface import AttentionSpec, KVCacheConfig, MLAAttentionSpec, group_kernel_blocks

from weft_kv.settings import Settings
from weft_kv.vllm.internals import versions


@dataclass(frozen=True, slots=True)
class Layer:
    """A layer with a KV cache of its own."""

    name: str
    group: int
    page_bytes: int
    """Without padding."""
    heads: tuple[int, int] | None = None
    """Number and size of its KV heads in this rank; ``None`` for a recurrent state."""
    shards: int | None = None
    """Different parts that tensor parallelism makes of it at most, if vLLM says so. Further ranks have copies."""
    planes: str | None = None
    """Set if a page has all keys first, then all values, in an order that only the kernels know: a mark of that order."""
    is_latent: bool = False

    @property
    def is_repeated(self) -> bool:
        """Whether every rank has it whole. vLLM 0.36 assumes that of latent layers, too (``_tp_replicas``)."""
        return self.shards == 1 if self.shards else self.is_latent


@dataclass(frozen=True, slots=True)
class RankCache:
    """What a rank tells the scheduler of its KV cache."""

    rank: int
    host: str
    layers: tuple[Layer, ...]


def host_of(config: VllmConfig, settings: Settings) -> str:
    """Return a text that is the same in the processes that reach the same node daemon, whoever has placed them."""
    kernel = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    return f"{config.parallel_config.node_rank_within_dp} {kernel} {settings.socket}"


def specs_of(config: KVCacheConfig) -> dict[str, object]:
    """Return vLLM's specification of each layer, by its name."""
    return {name: spec for group in config.kv_cache_groups for name, spec in versions.specs(group).items()}


def views_of(caches: Mapping[str, torch.Tensor], config: KVCacheConfig) -> dict[Layer, torch.Tensor]:
    """Return the layers of which hits need pages, in the engine's order, each with a view whose first dimension is the page."""
    specs = {
        name: (number, spec)
        for number, group in enumerate(config.kv_cache_groups)
        if number in config.prefix_cacheable_group_ids
        for name, spec in versions.specs(group).items()
    }
    views: dict[Layer, torch.Tensor] = {}
    seen: set[object] = set()
    for name, cache in caches.items():
        if name not in specs:
            continue
        group, spec = specs.pop(name)
        # Layers may share a cache. Those of different groups share memory, but not pages.
        place = (group, cache.data_ptr(), cache.shape, cache.stride())
        if place in seen:
            continue
        seen.add(place)
        is_attention = isinstance(spec, AttentionSpec)
        planes = versions.slot_order(spec) if is_attention and spec.num_head_slots is not None else None
        view = in_order(cache, config.num_blocks, in_planes=planes is not None)
        if spec.tokens_per_state > 1 and view[0].nbytes < spec.page_size_bytes:
            # Kernels spread compressed states over the padding of their page.
            view = view.as_strided((len(view), spec.page_size_bytes // view.itemsize), (view.stride(0), 1))
        shards = getattr(spec, "max_tp_shards", None)
        heads = (spec.num_kv_heads, spec.head_size) if is_attention else None
        views[Layer(name, group, view[0].nbytes, heads, shards, planes, isinstance(spec, MLAAttentionSpec))] = view
    if specs:
        message = f"the engine has registered no cache for the layers {sorted(specs)}"
        raise ValueError(message)
    return views


def in_order(cache: torch.Tensor, num_blocks: int, *, in_planes: bool) -> torch.Tensor:
    """View a layer's cache with the engine's blocks first, and in each all tokens of a head side by side.

    Some kernels use smaller blocks than the engine: a block is then ``[part, head, token, content]``. With this view the
    bytes are the same for all kernels.
    """
    blocks = group_kernel_blocks(cache, num_blocks)
    if blocks.dim() == cache.dim():
        return blocks
    if in_planes:
        message = "keys and values are stored separately, in blocks of several parts: try a smaller --block-size"
        raise ValueError(message)
    return blocks.transpose(1, 2)
