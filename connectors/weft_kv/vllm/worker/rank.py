"""Starts and stops the worker's half of a rank. The engine core calls these functions in each one (``Core.on_ranks``)."""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import torch
from vllm.config import VllmConfig

from weft_kv._native import BlockHasher, Contract
from weft_kv.attachment import attach
from weft_kv.settings import Settings
from weft_kv.vllm.internals import devices, loaded
from weft_kv.vllm.internals.layers import RankCache, host_of, specs_of, views_of
from weft_kv.vllm.internals.objects import Worker
from weft_kv.vllm.names import data_rank_of, rank_of
from weft_kv.vllm.orders import Report, SaveOrder
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.worker import WorkerHalf
from weft_kv.vllm.worker.comparison import Comparator
from weft_kv.vllm.worker.numbers import SlotNumbers
from weft_kv.vllm.worker.pages import Pages
from weft_kv.vllm.worker.part import Part

_REGISTERED: Final[weakref.WeakValueDictionary[tuple[str, int], Rank]] = weakref.WeakValueDictionary()
"""The ranks in this process that their workers have not found yet. A worker does not lead to its connector if that is one of
several. The key holds only while the engine starts: vLLM's server gives the configuration a new ``instance_id`` afterwards."""


@dataclass
class Rank:
    """A rank that has registered its KV cache."""

    config: VllmConfig
    declared: object
    """vLLM's ``KVCacheConfig``."""
    caches: Mapping[str, torch.Tensor]
    half: WorkerHalf | None = None

    def __post_init__(self) -> None:
        _REGISTERED[_key(self.config)] = self


def describe_cache(worker: Worker) -> RankCache:
    """Describe the KV cache of this rank, which its worker knows from now on."""
    rank = _REGISTERED.pop(_key(worker.vllm_config))
    worker.weft_rank = weakref.proxy(rank)
    host = host_of(rank.config, _settings(rank.config))
    return RankCache(rank_of(rank.config), host, tuple(views_of(rank.caches, rank.declared)))


def attach_rank(worker: Worker, plan: Plan, contracts: Mapping[str, Mapping[str, Any]], endpoint: str) -> None:
    """Attach this rank with the contract of its host."""
    rank: Rank = worker.weft_rank
    config, settings = rank.config, replace(_settings(rank.config), endpoint=endpoint)
    host = host_of(config, settings)
    contract = Contract(**contracts[host])
    views = views_of(rank.caches, rank.declared)
    specs = specs_of(rank.declared)
    formats = {layer: devices.format_of(worker.vllm_config, layer.name, specs[layer.name], view) for layer, view in views.items()}
    drafts = loaded.draft_layers(worker)
    # vLLM may leave the pages of a draft model unwritten.
    numbers = {layer: devices.numbers_of(layer, specs[layer.name], formats[layer]) for layer in views if layer.name not in drafts}
    parts: list[Part] = []
    for number, each in enumerate(filter(None, [plan, plan.repeated])):
        own = each.ranks[rank_of(config)]
        used = {run.layer: views[run.layer] for section in own.slots for slot in section.values() for run in slot}
        pages = Pages(used, own, settings, SlotNumbers(own, numbers), parts[0].pages if parts else None)
        comparator = Comparator(views, formats, own, drafts, config.quant_config is not None, devices.has_four_bits(config))
        client = attach(settings, contract, number * len(plan.ranks) + rank_of(config), data_rank_of(config))
        parts.append(Part(client, pages, comparator))
    rank.half = WorkerHalf(parts, settings, None if host == next(iter(contracts)) else BlockHasher(contract))


def stop_rank(worker: Worker, last_number: int, write_backs: list[SaveOrder], grace: float) -> Report:
    """End this rank's orders up to a number. Saves, and these further ones, get ``grace`` seconds to finish."""
    half: WorkerHalf | None = worker.weft_rank.half
    if half is None:
        return Report()
    try:
        half.save(write_backs)
    finally:
        half.orders.stop(last_number, grace)
    return Report(half.orders.take())


def detach_rank(worker: Worker) -> None:
    """Give the node its memory back."""
    rank: Rank = worker.weft_rank
    half, rank.half = rank.half, None
    if half is not None:
        half.close()


def _settings(config: VllmConfig) -> Settings:
    return Settings.read(config.kv_transfer_config.kv_connector_extra_config)


def _key(config: VllmConfig) -> tuple[str, int]:
    return config.instance_id, rank_of(config)
