"""Chooses between the newest layout of an engine's blocks and the one that earlier releases have given it (docs/adr/0070)."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from vllm.config import VllmConfig

from weft_kv._native import Contract, chooses_newest
from weft_kv.settings import Settings
from weft_kv.vllm.identity.contract import Layout, derive
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.layers import RankCache

logger = logging.getLogger("vllm.weft")


def choose(config: VllmConfig, cache: KvCache, ranks: Sequence[RankCache], settings: Settings) -> Layout:
    """Return the layout that the settings name. By default, that is the newest, unless the cluster only has the former."""
    newest, former = derive(config, cache, ranks, settings)
    if newest.contracts == former.contracts or settings.layout == "newest":
        return newest
    if settings.layout == "former":
        return former
    first = [Contract(**next(iter(layout.contracts.values()))) for layout in (newest, former)]
    if is_newest := chooses_newest(settings.socket, *first):
        return newest
    logger.warning(
        'weft: keeping the layout of earlier releases, since %s. With "layout": "newest" for all of its engines, this model %s; '
        "its cache then starts empty",
        "no node of this release has answered" if is_newest is None else "the cluster may have blocks of it",
        "also hits inside blocks" if newest.plan.unit else "takes less memory",
    )
    return former
