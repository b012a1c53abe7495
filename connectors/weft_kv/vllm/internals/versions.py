"""What each version of vLLM calls the things that weft uses: the only file with conditions on vLLM's version.

``tests/versions`` runs the connector and the tier with the classes of each version in ``TESTED``.
"""

from __future__ import annotations

import importlib
import inspect
import re
from importlib import metadata
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from vllm.v1.kv_cache_interface import AttentionSpec, KVCacheSpec
    from vllm.v1.request import Request

TESTED: Final = ("0.31.0", "0.32.0", "0.33.0", "0.34.0", "0.35.0", "0.36.0")
"""Versions of vLLM that the tests run with. docs/engines.md says until when each has to stay."""


def running() -> str:
    """Return the version of vLLM in this process."""
    try:
        return metadata.version("vllm").partition("+")[0]
    except metadata.PackageNotFoundError:
        return "of unknown version"


def advice() -> str:
    """Say which versions work, for a message that weft is off."""
    return f"this is vLLM {running()}; weft is tested with vLLM {TESTED[0]} to {TESTED[-1]}"


def why_too_old() -> str:
    """Say so if this is a release before the tested ones. A build from source without git's tags calls itself 0.1.dev."""
    release = re.fullmatch(r"(\d+)\.(\d+)\.\d+(?:\.post\d+)?", running())
    oldest = [int(number) for number in TESTED[0].split(".")[:2]]
    return f"upgrade vLLM: {advice()}" if release and [int(number) for number in release.groups()] < oldest else ""


def specs(group: Any) -> dict[str, KVCacheSpec]:  # noqa: ANN401 - a class of some versions
    """Return the specification of each layer of a group. Until 0.34, a group has one, which may contain those of its layers."""
    holder = getattr(group, "kv_cache_spec", group)
    each = getattr(holder, "kv_cache_specs", None)
    if each is None:
        return dict.fromkeys(group.layer_names, holder)
    return {name: each[name] for name in group.layer_names if name in each}


def is_cacheable(group: Any) -> bool:  # noqa: ANN401 - a class of some versions
    """Whether a hit needs pages of a group. The engine rebuilds the others."""
    return bool(getattr(group, "kv_cache_spec", group).prefix_cacheable)


def layer_specs(worker: Any) -> dict[str, KVCacheSpec]:  # noqa: ANN401 - vLLM has no types here
    """Return the specifications of a rank's layers, before vLLM groups them. From 0.35 on, they come with their managers."""
    layers = worker.get_kv_cache_layer_configs() if hasattr(worker, "get_kv_cache_layer_configs") else worker.get_kv_cache_spec()
    return {name: getattr(layer, "spec", layer) for name, layer in layers.items()}


def kernel_tokens(layer: Any, name: str, spec: KVCacheSpec) -> int:  # noqa: ANN401 - vLLM has no types here
    """Return the tokens of the blocks into which a layer's kernel splits its pages.

    From 0.32 on, that may depend on its specification, and in 0.36 on its name.
    """
    select = importlib.import_module("vllm.v1.worker.utils").select_common_block_size
    parameters = inspect.signature(select).parameters
    specs = [[spec]] if len(parameters) > 2 else []  # noqa: PLR2004 - the size and the backends
    names = {"layer_names": [[name]]} if "layer_names" in parameters else {}
    return int(select(spec.block_size, [layer.get_attn_backend()], *specs, **names))


def materialize(job: Any) -> bool:  # noqa: ANN401 - a class of some versions
    """Give a tier's job its chunks of host memory, which it has from the start until 0.35. Returns whether there was room."""
    return not hasattr(job, "materialize") or bool(job.materialize())


def slot_order(spec: AttentionSpec) -> str:
    """Return a mark for blocks in which the keys and values of each head are side by side, as 0.34 can arrange them."""
    return "-by-head" if getattr(spec, "kv_head_major_slots", False) else ""


def may_load(request: Request) -> bool:
    """Whether a request may use KV cache from outside the engine. Until 0.33, vLLM has one setting for all caches."""
    name = "skip_reading_external_kv" if hasattr(request, "skip_reading_external_kv") else "skip_reading_prefix_cache"
    return not getattr(request, name)


def loads_ahead(config: Any) -> bool:  # noqa: ANN401 - vLLM has no types here
    """Whether the user has asked for loads of requests that have no place in the batch yet, as later versions allow."""
    return bool(getattr(config.scheduler_config, "max_num_inflight_kv_loads", None))


def clip_of(scheduler: Any) -> str:  # noqa: ANN401 - vLLM has no types here
    """Return the name of the scheduler's method that shortens the tokens of a request in a step last."""
    return "_clip_prefill_chunk_end" if hasattr(scheduler, "_clip_prefill_chunk_end") else "_reserve_prefill_lookahead"


def withhold_load(scheduler: Any, request: Request) -> None:  # noqa: ANN401 - vLLM has no types here
    """Keep ``MultiConnector`` from telling its ranks of a load. With ``load_policy``, they would await its end for ever."""
    getattr(scheduler.connector, "_async_load_connectors_to_send", {}).pop(request.request_id, None)


def forget_load(scheduler: Any, request: Request) -> None:  # noqa: ANN401 - vLLM has no types here
    """Undo what later versions reserve and count for a request with a load."""
    for name, more in (("_unreserve_parked", ()), ("_set_kv_fetch_stage", (None,)), ("_refresh_queued_workload", ())):
        if hasattr(scheduler, name):
            getattr(scheduler, name)(request, *more)


def hit_source(tier: str) -> object:
    """Return vLLM's name for one of weft's tiers. It asks from 0.32 on, and has none for object storage."""
    names = {"peer": "p2p", "object": "external_unspecified"}
    return importlib.import_module("vllm.v1.metrics.cache_hit_source").CacheHitSource(names.get(tier, tier))


def hash_lookahead(pool: Any) -> int:  # noqa: ANN401 - vLLM has no types here
    """Return how many tokens after a block its hash covers: none before 0.33."""
    return int(getattr(pool, "num_hash_lookahead_tokens", 0))


def event_keys(request: Request, ends: list[int], tokens: int, lookahead: int) -> list[Any]:
    """Return the extra keys in the event for consecutive blocks of so many tokens, which end at these positions."""
    utils = importlib.import_module("vllm.v1.core.kv_cache_utils")
    keys, feature = [], 0
    for end in ends:
        if lookahead:
            found, feature = utils.generate_lookahead_block_hash_extra_keys(request, end - tokens, end, end + lookahead, feature)
        else:
            found, feature = utils.generate_block_hash_extra_keys(request, end - tokens, end, feature)
        keys.append(found)
    published: list[Any] = utils.to_event_extra_keys(keys)
    return published


def lookup_manager() -> type:
    """Return the base class for lookups of a tier, which 0.35 has moved."""
    try:
        module = importlib.import_module("vllm.v1.kv_offload.async_lookup")
    except ModuleNotFoundError:
        module = importlib.import_module("vllm.v1.kv_offload.tiering.async_lookup")
    found: type = module.AsyncLookupManager
    return found


def tier_request_context() -> type:
    """Return the class of a tier's answer to a new request: from 0.35 on, tiers have one of their own."""
    tiering, base = (importlib.import_module(f"vllm.v1.kv_offload.{name}") for name in ("tiering.base", "base"))
    found: type = getattr(tiering, "SecondaryTierRequestContext", base.RequestOffloadingContext)
    return found
