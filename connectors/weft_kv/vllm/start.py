"""Starts the halves of the connector. Each rank describes its KV cache; the scheduler makes one plan, and has all attach by it.

Only the ranks know their layers, and where they were placed. Only the scheduler knows what a hit needs.
"""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

import logging
import weakref
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import torch
from vllm.config import VllmConfig
from vllm.v1.core.kv_cache_manager import KVCacheManager
from vllm.v1.kv_cache_interface import KVCacheConfig

from weft_kv._native import BlockHasher, Contract
from weft_kv.attachment import attach, endpoint_of
from weft_kv.settings import Settings
from weft_kv.vllm import devices, versions
from weft_kv.vllm.backed_blocks import BackedBlocks
from weft_kv.vllm.checks import InlineChecks, ProbeChecks
from weft_kv.vllm.comparison import Comparator, has_four_bits
from weft_kv.vllm.contract import derive
from weft_kv.vllm.core import Core, UnsupportedError
from weft_kv.vllm.groups import groups_of
from weft_kv.vllm.held_pages import HeldPages
from weft_kv.vllm.layers import RankCache, host_of, views_of
from weft_kv.vllm.names import data_rank_of, rank_of
from weft_kv.vllm.numbers import SlotNumbers
from weft_kv.vllm.orders import Report, SaveOrder
from weft_kv.vllm.origins import Origins
from weft_kv.vllm.pages import Pages
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.probes import Probes
from weft_kv.vllm.recalls import Recalls
from weft_kv.vllm.request_queue import RequestQueue
from weft_kv.vllm.scheduler import SchedulerHalf
from weft_kv.vllm.tier_events import TierEvents
from weft_kv.vllm.worker import WorkerHalf
from weft_kv.vllm.write_backs import WriteBacks

logger = logging.getLogger("vllm.weft")

_REGISTERED: Final[weakref.WeakValueDictionary[tuple[str, int], Rank]] = weakref.WeakValueDictionary()
"""The ranks in this process that their workers have not found yet. A worker does not lead to its connector if that is one of
several. The key holds only while the engine starts: vLLM's server gives the configuration a new ``instance_id`` afterwards."""


@dataclass
class Rank:
    """A rank that has registered its KV cache."""

    config: VllmConfig
    declared: KVCacheConfig
    caches: Mapping[str, torch.Tensor]
    half: WorkerHalf | None = None

    def __post_init__(self) -> None:
        _REGISTERED[_key(self.config)] = self


def engine(core: Core, config: VllmConfig, cache: KVCacheManager, settings: Settings) -> SchedulerHalf:
    """Attach the engine and its ranks. Raises ``UnsupportedError``."""
    is_tested = _check_version(settings)
    data_rank = data_rank_of(config)
    plan, contracts = derive(config, groups_of(cache), core.on_ranks(describe_cache), settings)
    contract = Contract(**contracts[host_of(config, settings)])
    pool = cache.block_pool
    device_blocks = (len(pool.blocks) - 1) // max(1, sum(plan.sections[0].pages.values())) if cache.enable_caching else 0
    try:
        core.on_ranks(attach_rank, plan, contracts, settings.endpoint)
        origins = Origins(core, settings, contract, data_rank, device_blocks=device_blocks)
    except Exception:
        core.on_ranks(detach_rank)
        raise
    logger.info("weft: endpoint %s (%s) at %s, %r", endpoint_of(settings, data_rank), settings.url, settings.socket, contract)
    queue = RequestQueue(core)
    held = HeldPages(queue, pool, len(plan.ranks), partial(core.on_ranks, stop_rank), may_relink=is_tested)
    # The nodes of further hosts could not recall their parts: the scheduler is not attached to them.
    backed = BackedBlocks(origins, plan, pool, held, is_enabled=is_tested and settings.write_back and not plan.has_further_hosts)
    recalls, step_tokens = Recalls(origins.client, core.wake), config.scheduler_config.max_num_batched_tokens
    write_backs = WriteBacks(backed, recalls, plan, pool, queue, held, step_tokens=step_tokens, deadline=settings.deadline)
    events = TierEvents.of(core, cache, plan, origins, settings)
    probes = Probes(queue, plan.block_tokens, pool.hash_block_size)
    return SchedulerHalf(
        config,
        settings,
        origins,
        plan,
        cache,
        queue,
        held,
        write_backs,
        probes,
        ProbeChecks(probes, plan.block_tokens) if is_tested else InlineChecks(origins.verifier, is_divisible=plan.is_divisible),
        events,
        is_one_of_several=is_one_of_several(core, config),
    )


def _check_version(settings: Settings) -> bool:
    """Return whether weft may rely on what vLLM's internals mean. They change between releases, under the same names."""
    if settings.assume_tested or versions.running() in versions.TESTED:
        return True
    if reason := versions.why_too_old():
        raise UnsupportedError(reason)
    logger.warning(
        "weft: %s. It loads and stores blocks, but sends no hidden requests and leaves vLLM's free list alone: host memory "
        'also holds what the device has, and verification shortens some hits. Upgrade weft, or set "assume_tested": true',
        versions.advice(),
    )
    return False


def is_one_of_several(core: Core, config: VllmConfig) -> bool:
    """Whether the engine has other connectors. Each then has a configuration of its own."""
    return bool(core.config.kv_transfer_config.kv_connector != config.kv_transfer_config.kv_connector)


def describe_cache(worker: Any) -> RankCache:
    """Describe the KV cache of this rank, which its worker knows from now on."""
    rank = _REGISTERED.pop(_key(worker.vllm_config))
    worker.weft_rank = weakref.proxy(rank)
    host = host_of(rank.config, _settings(rank.config))
    return RankCache(rank_of(rank.config), host, tuple(views_of(rank.caches, rank.declared)))


def attach_rank(worker: Any, plan: Plan, contracts: Mapping[str, Mapping[str, Any]], endpoint: str) -> None:
    """Attach this rank with the contract of its host."""
    rank: Rank = worker.weft_rank
    config, settings = rank.config, replace(_settings(rank.config), endpoint=endpoint)
    host, own = host_of(config, settings), plan.ranks[rank_of(config)]
    contract = Contract(**contracts[host])
    views = views_of(rank.caches, rank.declared)
    specs = {name: spec for group in rank.declared.kv_cache_groups for name, spec in versions.specs(group).items()}
    formats = {layer: devices.format_of(worker.vllm_config, layer.name, specs[layer.name], view) for layer, view in views.items()}
    drafts = _draft_layers(worker)
    pages = Pages(views, own, settings, SlotNumbers(own, formats, specs, drafts))
    comparator = Comparator(views, formats, own, drafts, config.quant_config is not None, has_four_bits(config))
    names = None if host == next(iter(contracts)) else BlockHasher(contract)
    rank.half = WorkerHalf(attach(settings, contract, rank_of(config), data_rank_of(config)), pages, comparator, settings, names)


def stop_rank(worker: Any, last_number: int, write_backs: list[SaveOrder], grace: float) -> Report:
    """End this rank's orders up to a number. Saves, and these further ones, get ``grace`` seconds to finish."""
    half: WorkerHalf | None = worker.weft_rank.half
    if half is None:
        return Report()
    try:
        half.save(write_backs)
    finally:
        half.orders.stop(last_number, grace)
    return Report(half.orders.take())


def detach_rank(worker: Any) -> None:
    """Give the node its memory back."""
    rank: Rank = worker.weft_rank
    half, rank.half = rank.half, None
    if half is not None:
        half.close()


def _draft_layers(worker: Any) -> set[str]:
    if worker.vllm_config.speculative_config is None:
        return set()
    target = set(worker.get_model().modules())
    return {name for name, layer in worker.vllm_config.compilation_config.static_forward_context.items() if layer not in target}


def _settings(config: VllmConfig) -> Settings:
    return Settings.read(config.kv_transfer_config.kv_connector_extra_config)


def _key(config: VllmConfig) -> tuple[str, int]:
    return config.instance_id, rank_of(config)
