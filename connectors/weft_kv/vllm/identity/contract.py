"""Derives the plan and the contracts from the configuration and the ranks' caches, or says why weft cannot serve the engine."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from weft_kv import fingerprint, kernels, tails
from weft_kv.vllm.internals import devices, support
from weft_kv.vllm.internals.core import UnsupportedError
from weft_kv.vllm.internals.layers import host_of
from weft_kv.vllm.names import served_names
from weft_kv.vllm.plan import is_uniform, make_plan

if TYPE_CHECKING:
    from vllm.config import VllmConfig

    from weft_kv.settings import Settings
    from weft_kv.vllm.internals.groups import Group
    from weft_kv.vllm.internals.layers import RankCache
    from weft_kv.vllm.plan import Plan

ORDER = "vllm-2"
"""Name of the byte order in a block, which ``pages`` defines. Change it with the order: stored blocks outlive an engine."""


def derive(
    config: VllmConfig, groups: Sequence[Group], ranks: Sequence[RankCache], settings: Settings
) -> tuple[Plan, dict[str, dict[str, Any]]]:
    """Return the plan, and for each host the arguments of its ``Contract``, the scheduler's first."""
    ranks = sorted(ranks, key=lambda one: one.rank)
    _check(config, ranks, settings)
    # Released versions have stored such caches, with their windows in every block.
    is_simple = is_uniform(groups, ranks) and not _has_draft(config) and not _splits_context(config)
    whole_windows = is_simple and not settings.tails
    plan = make_plan(groups, ranks, _copies(config, ranks), settings.block_tokens, whole_windows=whole_windows)
    hosts = list(dict.fromkeys(rank.host for rank in ranks))
    aliases = served_names(config)
    common = {
        "model": settings.model or Path(aliases[0]).name,
        "revision": settings.revision or _revision(config),
        "block_tokens": plan.block_tokens,
        "aliases": aliases,
    }
    shape = _simple_shape(config, plan, ranks) if is_simple else _any_shape(plan)
    contracts = {}
    for number, host in enumerate(hosts):
        here = [[rank.rank for rank in part] for part in plan.parts if part[0].host == host]
        # The node of each host has other parts. `Contract::further_hosts` (types/src/contract.rs) reads this.
        place = [f"host{number}of{len(hosts)}"] if len(hosts) > 1 else []
        layout = _layout(config, plan, shape, place)
        contracts[host] = common | {"layout": layout, "parts": [(plan.ranks[part[0]].slot_bytes, part) for part in here]}
    return plan, contracts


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
    return [f"S{fingerprint.of_text(repr((slots, parts)))[:16]}"]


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
