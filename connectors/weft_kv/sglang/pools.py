"""Describes SGLang's host pools, in a form that ranks can tell each other."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

import torch
from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

from weft_kv.sglang.unsupported import UnsupportedError

if TYPE_CHECKING:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig
    from sglang.srt.mem_cache.pool_host import HostKVCache

KV: Final = "kv"
"""The pool whose pages make up a prefix. With DeepSeek V4 it has no bytes, and only lends its indices to others."""

WINDOW: Final = "swa"
"""The pool of the layers with a sliding window."""

STATE: Final = "mamba"
"""The pool of recurrent states. One belongs to the last page before it."""

DRAFT: Final = "draft"
"""How the names of a draft model's pools begin."""


class PoolShape(NamedTuple):
    """One rank's pages of one pool."""

    layout: str
    page_size: int
    page_bytes: int
    source: str
    """The pool whose indices it uses, and with which SGLang loads and stores it. Most are their own source."""
    span: int
    """A hit needs only so many of its last pages; 0 if it needs all, or if that is not known."""
    is_replicated: bool
    """Whether several tensor-parallel ranks have the same bytes, which the first of them stores."""


class RankShape(NamedTuple):
    """The pools of one rank, by name."""

    host: str
    pools: dict[str, PoolShape]


def shapes_of(
    config: HiCacheStorageConfig, pools: Mapping[str, HostKVCache], sources: Mapping[str, str], window: int
) -> dict[str, PoolShape]:
    """Describe this rank's pools. ``window``: tokens of the model's sliding window, or 0."""
    shapes = {}
    for name, pool in pools.items():
        sizes = _sizes(name, pool)
        pieces = "+".join(f"{len(list(alike))}x{size}" for size, alike in groupby(sizes))
        shapes[name] = PoolShape(
            layout=f"{str(pool.dtype).removeprefix('torch.')}:{type(pool).__name__}:{pool.layout}:{pieces}",
            page_size=pool.page_size,
            page_bytes=sum(sizes),
            source=sources.get(name, name),
            span={STATE: 1, WINDOW: -(-window // pool.page_size)}.get(name, 0),
            is_replicated=_is_replicated(config, name, pool),
        )
    return shapes


def _sizes(name: str, pool: HostKVCache) -> list[int]:
    """Return the bytes of each piece of a page."""
    try:
        places = pool.get_page_buffer_meta(torch.arange(pool.page_size))
    except (ValueError, NotImplementedError) as error:
        message = f"pool '{name}' does not expose its pages ({error}): try --hicache-mem-layout page_first"
        raise UnsupportedError(message) from error
    return [] if places is None else [int(size) for size in places[1]]


def _is_replicated(config: HiCacheStorageConfig, name: str, pool: HostKVCache) -> bool:
    """The same rule as ``HybridCacheController.should_backup``."""
    if config.tp_size == 1 or name == STATE or not getattr(config, "is_rank_replicated", config.is_mla_model):
        return False
    if not name.startswith(DRAFT) or all(kind.__name__ != "MHATokenToKVPoolHost" for kind in type(pool).__mro__):
        return True
    if not hasattr(HiCacheStorage, "rank_keyed_mha_drafts"):
        message = f"pool '{name}': with MLA, this SGLang stores only the first rank's heads of a draft model: upgrade SGLang"
        raise UnsupportedError(message)
    return False
