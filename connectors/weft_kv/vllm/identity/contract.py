"""Derives the plan and the contracts from the configuration and the ranks' caches, or says why weft cannot serve the engine."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from weft_kv import fingerprint, kernels, tails
from weft_kv.vllm.internals import devices, support
from weft_kv.vllm.internals.core import UnsupportedError
from weft_kv.vllm.internals.layers import host_of
from weft_kv.vllm.names import served_names
from weft_kv.vllm.plan import is_uniform, make_plan, with_inner_ends

if TYPE_CHECKING:
    from vllm.config import VllmConfig

    from weft_kv.settings import Settings
    from weft_kv.vllm.internals.kv_cache import KvCache
    from weft_kv.vllm.internals.layers import RankCache
    from weft_kv.vllm.plan import Plan

ORDER = "vllm-2"
"""Name of the byte order in a block, which ``pages`` defines. Change it with the order: stored blocks outlive an engine."""


@dataclass(frozen=True, slots=True)
class Layout:
    """A way to store an engine's KV cache."""

    plan: Plan
    contracts: dict[str, dict[str, Any]]
    """For each host the arguments of its ``Contract``, the scheduler's first."""


def derive(config: VllmConfig, cache: KvCache, ranks: Sequence[RankCache], settings: Settings) -> tuple[Layout, Layout]:
    """Return the newest layout, and that of earlier releases. For most models they are equal."""
    ranks = sorted(ranks, key=lambda one: one.rank)
    _check(config, ranks, settings)
    is_simple = is_uniform(cache.groups, ranks) and not _has_draft(config) and not _splits_context(config)

    def planned(own: Sequence[RankCache], copies: Mapping[int, int], *, whole_windows: bool = False) -> Plan:
        return make_plan(cache.groups, own, defaultdict(int, copies), settings.block_tokens, whole_windows=whole_windows)

    # Released versions have stored such caches with their windows in every block.
    former = planned(ranks, _copies(config, ranks), whole_windows=is_simple and not settings.tails)
    newest = planned(ranks, _copies(config, ranks))
    if cache.has_inner_hits:
        newest = with_inner_ends(newest, cache.hash_tokens)
    if not newest.tails and (split := _split_repeated(config, ranks)):
        own, repeated = split
        everywhere = dict.fromkeys(range(len(cache.groups)), config.parallel_config.tensor_parallel_size)
        newest = replace(planned(own, _copies(config, own)), repeated=planned(repeated, everywhere))

    aliases = served_names(config)
    names = {
        "model": settings.model or Path(aliases[0]).name,
        "revision": settings.revision or _revision(config),
        "aliases": aliases,
    }

    def layout(plan: Plan) -> Layout:
        shape = _simple_shape(config, plan, ranks) if is_simple and not plan.repeated else _any_shape(plan)
        return Layout(plan, _contracts(config, plan, names, shape))

    return layout(newest), layout(former)


def _contracts(config: VllmConfig, plan: Plan, names: dict[str, Any], shape: list[str]) -> dict[str, dict[str, Any]]:
    hosts = list(dict.fromkeys(part[0].host for part in plan.parts))
    contracts = {}
    for number, host in enumerate(hosts):
        parts = _parts_at(host, plan, 0) + (_parts_at(host, plan.repeated, len(plan.ranks)) if plan.repeated else [])
        # The node of each host has other parts. `Contract::further_hosts` (types/src/contract.rs) reads this.
        place = [f"host{number}of{len(hosts)}"] if len(hosts) > 1 else []
        contracts[host] = names | {
            "block_tokens": plan.block_tokens,
            "layout": _layout(config, plan, shape, place),
            "parts": parts,
        }
    return contracts


def _parts_at(host: str, plan: Plan, first_rank: int) -> list[tuple[int, list[int]]]:
    """Return the bytes of each part on a host, and its ranks, which the node numbers from ``first_rank``."""
    here = [part for part in plan.parts if part[0].host == host]
    return [(plan.ranks[part[0].rank].slot_bytes, [first_rank + rank.rank for rank in part]) for part in here]


def _split_repeated(config: VllmConfig, ranks: Sequence[RankCache]) -> tuple[list[RankCache], list[RankCache]] | None:
    """Divide each rank's layers into its own and those that all ranks have alike, such as an indexer, if each has both."""

    def having(*, are_repeated: bool) -> list[RankCache]:
        return [replace(rank, layers=tuple(one for one in rank.layers if one.is_repeated == are_repeated)) for rank in ranks]

    own, repeated = having(are_repeated=False), having(are_repeated=True)
    if _splits_context(config) or not all(rank.layers for rank in own + repeated):
        return None
    return (own, repeated) if math.gcd(*_copies(config, own).values()) < config.parallel_config.tensor_parallel_size else None


def _check(config: VllmConfig, ranks: Sequence[RankCache], settings: Settings) -> None:
    if config.aux_output_config.enabled:
        message = (
            "the engine returns more of each token than its KV, such as routed experts, which a loaded prefix would lack: "
            "to use weft, start it without --enable-return-routed-experts"
        )
        raise UnsupportedError(message)
    if support.needs_whole_prompts(config):
        message = "this model needs its prompts whole, so vLLM cannot continue from a loaded prefix"
        raise UnsupportedError(message)
    if [rank.rank for rank in ranks] != list(range(config.parallel_config.world_size)):
        message = (
            f"the scheduler reaches {len(ranks)} of {config.parallel_config.world_size} ranks: use the executor 'mp' or 'ray'"
        )
        raise UnsupportedError(message)
    if ranks[0].host != host_of(config, settings):
        message = "the scheduler is not on the host of the first rank, whose node it has to ask: start vLLM on a host with GPUs"
        raise UnsupportedError(message)


def _has_draft(config: VllmConfig) -> bool:
    return config.speculative_config is not None and config.speculative_config.method != "ngram"


def _splits_context(config: VllmConfig) -> bool:
    parallel = config.parallel_config
    return bool(parallel.prefill_context_parallel_size * parallel.decode_context_parallel_size > 1)


def _copies(config: VllmConfig, ranks: Sequence[RankCache]) -> dict[int, int]:
    """Return for each group how many consecutive ranks are certain to have the same bytes of it.

    Each rank of a pipeline stage has some of the heads. If there are fewer heads than ranks, several ranks have the same one.
    With MLA, which has one head, all do.
    """
    width = 1 if _splits_context(config) else config.parallel_config.tensor_parallel_size
    layers = [layer for rank in ranks for layer in rank.layers]
    models = [config.model_config, getattr(config.speculative_config, "draft_model_config", None)]
    totals = {1 if model.use_mla else model.get_total_num_kv_heads() for model in models if model is not None}
    # The model's number of heads is that of a layer only if all layers are alike.
    is_regular = len(totals) == len({layer.heads for layer in layers if layer.heads}) == 1
    copies: dict[int, int] = {}
    for layer in layers:
        shards = layer.shards or (min(totals) if is_regular and layer.heads and layer.heads[0] == 1 else width)
        copies[layer.group] = math.gcd(copies.get(layer.group, width), max(1, width // shards))
    return copies


def _simple_shape(config: VllmConfig, plan: Plan, ranks: Sequence[RankCache]) -> list[str]:
    stages = ranks[:: config.parallel_config.tensor_parallel_size]
    counts = Counter(layer.group for rank in stages for layer in rank.layers)
    first = min(ranks[0].layers, key=lambda layer: layer.group)
    heads, size = first.heads or (0, 0)
    tokens = plan.groups[0].page_tokens
    layers = "+".join(str(counts[group]) for group in sorted(counts))
    return [f"L{layers}", f"H{heads}", f"D{size}", f"B{tokens}", f"P{first.page_bytes // tokens}"]


def _any_shape(plan: Plan) -> list[str]:
    slots = [
        [(run.layer.name, run.layer.page_bytes, run.pages.start, run.pages.stop) for run in slot]
        for rank in plan.ranks.values()
        for section in rank.slots
        for slot in section.values()
    ]
    parts = [[rank.rank for rank in part] for part in plan.parts]
    # `Contract::gpus` (types/src/contract.rs) reads this.
    repeated = ["repeated", *_any_shape(plan.repeated)] if plan.repeated else []
    return [f"S{fingerprint.of_text(repr((slots, parts)))[:16]}", *repeated]


def _layout(config: VllmConfig, plan: Plan, shape: list[str], place: list[str]) -> str:
    """Describe how the bytes of a block are arranged, and what a hit needs.

    Within a page, bytes are in logical order: the device's physical order does not matter, but the size of a page does. What
    CPU kernels write depends on the machine's instruction set.
    """
    model, parallel = config.model_config, config.parallel_config
    parts = [
        ORDER,
        str(model.dtype).removeprefix("torch."),
        f"kv-{config.cache_config.cache_dtype}",
        f"q-{model.quantization or 'none'}",
        *shape,
        f"tp{parallel.tensor_parallel_size}",
        f"pp{parallel.pipeline_parallel_size}",
        *place,
    ]
    if config.device_config.device_type == "cpu":
        parts.append(kernels.of_cpu())
    if marks := {layer.planes for part in plan.parts for layer in part[0].layers if layer.planes is not None}:
        # Whether blocks or layers come first makes no difference within a block.
        order = str(config.cache_config.kv_cache_layout).replace("BL", "LB")
        parts.append(f"planes-{devices.platform_name()}-{order}{max(marks)}")
    if _splits_context(config):
        parts.append(f"cp{parallel.prefill_context_parallel_size}x{parallel.decode_context_parallel_size}")
    if plan.tails:
        parts.append(tails.layout_of(plan.tails))
    if plan.unit:
        parts.append(f"inner{plan.unit}")
    if config.num_prefill_lookahead_tokens:
        parts.append(f"next{config.num_prefill_lookahead_tokens}")
    return ":".join(parts)


def _revision(config: VllmConfig) -> str:
    model = config.model_config
    try:
        weights = fingerprint.of_folder(fingerprint.folder_of(model.model, model.revision))
    except fingerprint.FingerprintError:
        return fingerprint.UNNAMED
    described = model.hf_config.to_dict()
    for name in ("_name_or_path", "transformers_version"):
        described.pop(name, None)
    return fingerprint.of_text(f"{weights} {sorted(described.items(), key=str)!r}")
