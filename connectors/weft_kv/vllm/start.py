"""Starts the halves of the connector. Each rank describes its KV cache; the scheduler makes one plan, and has all attach by it.

Only the ranks know their layers, and where they were placed. Only the scheduler knows what a hit needs.
"""

from __future__ import annotations

import logging
from functools import partial

from vllm.config import VllmConfig

from weft_kv._native import Contract
from weft_kv.attachment import endpoint_of
from weft_kv.recalls import Recalls
from weft_kv.settings import Settings
from weft_kv.vllm.identity import layouts
from weft_kv.vllm.identity.origins import Origins
from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.core import Core, UnsupportedError
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.layers import host_of
from weft_kv.vllm.internals.request_queue import RequestQueue
from weft_kv.vllm.names import data_rank_of
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler import SchedulerHalf
from weft_kv.vllm.scheduler.admission import Admission
from weft_kv.vllm.scheduler.backed_blocks import BackedBlocks
from weft_kv.vllm.scheduler.held_pages import HeldPages
from weft_kv.vllm.scheduler.hits import Hits
from weft_kv.vllm.scheduler.loads import Loads
from weft_kv.vllm.scheduler.lookups import Lookups
from weft_kv.vllm.scheduler.prefills import Prefills
from weft_kv.vllm.scheduler.request_path import RequestPath
from weft_kv.vllm.scheduler.saves import Saves
from weft_kv.vllm.scheduler.tier_events import TierEvents
from weft_kv.vllm.scheduler.tracked import Prefixes
from weft_kv.vllm.scheduler.write_backs import WriteBacks
from weft_kv.vllm.verification.checks import InlineChecks, ProbeChecks
from weft_kv.vllm.verification.probe_path import ProbePath
from weft_kv.vllm.verification.probes import Probes
from weft_kv.vllm.worker.rank import attach_rank, describe_cache, detach_rank, stop_rank

logger = logging.getLogger("vllm.weft")


def engine(core: Core, config: VllmConfig, cache_manager: object, settings: Settings) -> SchedulerHalf:
    """Attach the engine and its ranks, and put the scheduler's half together. Raises ``UnsupportedError``."""
    is_tested = _check_version(settings)
    cache = KvCache(cache_manager, may_relink=is_tested)
    plan, origins = _attach(core, config, cache, settings)
    queue = RequestQueue(core)
    held = HeldPages(queue, cache, len(plan.ranks), partial(core.on_ranks, stop_rank))

    prefills = Prefills(origins.client)
    lookups = Lookups(origins.client, settings.load_deadline, shares_prefixes=plan.is_divisible and cache.caches_prefixes)
    prefixes = Prefixes(origins, lookups, plan, cache.hash_tokens, config.num_prefill_lookahead_tokens)
    hits = Hits(prefixes, lookups, Loads(plan, cache, held, prefills), cache, queue, is_one_of_several(core, config))

    # The nodes of further hosts could not recall their parts: the scheduler is not attached to them.
    backed = BackedBlocks(origins, plan, cache, held, is_enabled=is_tested and settings.write_back and not plan.has_further_hosts)
    recalls, step_tokens = Recalls(origins.client, core.wake), config.scheduler_config.max_num_batched_tokens
    write_backs = WriteBacks(backed, recalls, plan, cache, queue, held, step_tokens=step_tokens, deadline=settings.deadline)
    saves = Saves(origins, plan, cache, held, backed)

    probes, verifier = Probes(queue), origins.verifier
    checks = ProbeChecks(probes, plan) if is_tested else InlineChecks(verifier, is_divisible=plan.is_divisible)
    hidden = ProbePath(probes, origins, hits, saves, backed, plan.block_tokens)

    events = TierEvents.of(core, cache, plan, origins, settings)
    path = RequestPath(origins, plan, hits, saves, write_backs, prefills, checks, events)
    return SchedulerHalf(path, hidden, queue, held, Admission(config, queue, held.loads), settings.deadline)


def _attach(core: Core, config: VllmConfig, cache: KvCache, settings: Settings) -> tuple[Plan, Origins]:
    data_rank = data_rank_of(config)
    layout = layouts.choose(config, cache, core.on_ranks(describe_cache), settings)
    plan, contracts = layout.plan, layout.contracts
    contract = Contract(**contracts[host_of(config, settings)])
    device_blocks = (len(cache.pages) - 1) // max(1, sum(plan.sections[0].pages.values())) if cache.caches_prefixes else 0
    only_loads = config.kv_transfer_config.kv_role == "kv_consumer"
    try:
        core.on_ranks(attach_rank, plan, contracts, settings.endpoint)
        origins = Origins(core, settings, contract, data_rank, device_blocks=device_blocks, only_loads=only_loads)
    except Exception:
        core.on_ranks(detach_rank)
        raise
    logger.info("weft: endpoint %s (%s) at %s, %r", endpoint_of(settings, data_rank), settings.url, settings.socket, contract)
    return plan, origins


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
