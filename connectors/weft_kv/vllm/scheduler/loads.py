"""Orders loads, so that each page is loaded once for all requests that need it.

All loads are asynchronous: only the request itself waits for them. vLLM can also have a whole step wait for a load. But if such a
load fails, the step computes with whatever was in the blocks, which other requests may share by then, so that nothing of it may
be saved. On GPUs the request itself goes on from wrong tokens (vllm-project/vllm#49250).

A failed load is a miss, whatever ``kv_load_failure_policy`` says of other connectors: its request waits for its turn again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from weft_kv.vllm.internals.kv_cache import KvCache, keep_tail
from weft_kv.vllm.internals.request_queue import is_loading
from weft_kv.vllm.orders import LoadOrder, Outcome
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.held_pages import HeldPages
from weft_kv.vllm.scheduler.lookups import PromptLookup
from weft_kv.vllm.scheduler.prefills import Prefills
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.transfers import PagedPrefix


class Loads:
    """The loads of one engine."""

    def __init__(self, plan: Plan, cache: KvCache, held: HeldPages, prefills: Prefills) -> None:
        self._plan = plan
        self._cache = cache
        self._held = held
        self._prefills = prefills
        self.loaded_tokens: Counter[str] = Counter()
        """By tier, of the loads that have ended."""

    def brings(self, prefix: Prefix, blocks: range) -> bool:
        """Whether the load of another request is about to put one of these blocks into the device's prefix cache."""
        hashes = prefix.hashed(blocks.stop)
        for request, order in self._held.loads.items() if self._cache.caches_prefixes else ():
            first, coming = order.shared_blocks
            # The device may have got the first ones since the load began, such as from a request that verifies them.
            at = max(first, blocks.start)
            if is_loading(request) and at < min(first + len(coming), blocks.stop) and hashes[at] == coming[at - first]:
                return True
        return False

    def order(self, prefix: Prefix, found: PromptLookup, tokens: range, failed: Callable[[], None]) -> Counter[str]:
        """Load these tokens into the pages that the engine has just allocated. Returns how many come from each tier."""
        request, size, tiers = prefix.request, self._plan.block_tokens, found.lookup.tiers
        end_block, rest = divmod(tokens.stop, size)
        had_pages = self._cache.share_pages(request, tokens)
        paged = PagedPrefix(self._plan, prefix.first(end_block), self._cache.tables(request))
        if inner_end := tokens.stop == found.lookup.inner_end and prefix.inner_end(tokens.stop):
            paged = paged.with_inner_end(inner_end, tokens.stop, paged.running_states(tokens.stop))
            end_block, rest = end_block + 1, 0
        transfers = [] if rest else paged.to_load(had_pages)
        first_block = end_block - len(transfers[0].hashes) if transfers else 0

        def by_tier(end: int) -> Counter[str]:
            counts: Counter[str] = Counter()
            for block in range(tokens.start // size, min(end_block, -(-end // size))):
                counts[tiers[block - found.first_block]] += min(end, (block + 1) * size) - max(tokens.start, block * size)
            return counts

        def ended(outcomes: list[Outcome]) -> int:
            seconds = found.lookup.seconds + max(outcome.seconds for outcome in outcomes)
            found.lookup.release()
            valid_tokens = tokens.stop
            if rest or not all(outcome.is_done for outcome in outcomes):
                arrived = min(outcome.loaded_blocks for outcome in outcomes) if self._plan.is_divisible else 0
                valid_tokens = (first_block + arrived) * size if arrived else 0
                failed()
            loaded = by_tier(valid_tokens)
            self.loaded_tokens += loaded
            self._prefills.add_load(request, loaded, seconds)
            return valid_tokens

        # Other requests can share any page with full attention, but windows and states only where the load ends.
        groups = zip(had_pages, self._plan.groups, strict=True)
        shared = min([end_block - 1, *(had * group.page_tokens // size for had, group in groups if group.reach is None)])
        if inner_end:
            # vLLM does not cache a state that was loaded inside a page.
            shared = end_block - 1
        if not self._plan.is_divisible:
            keep_tail(request, tokens.stop)
        self._held.load(request, LoadOrder(transfers, prefix.owner, (shared, paged.hashes[shared:])), ended)
        return by_tier(tokens.stop)
