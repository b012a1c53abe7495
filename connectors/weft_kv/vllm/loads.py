"""Orders loads, so that each page is loaded once for all requests that need it.

All loads are asynchronous: only the request itself waits for them. vLLM can also have a whole step wait for a load. But if such a
load fails, the step computes with whatever was in the blocks, which other requests may share by then, so that nothing of it may
be saved. On GPUs the request itself goes on from wrong tokens (vllm-project/vllm#49250).

A failed load is a miss, whatever ``kv_load_failure_policy`` says of other connectors: its request waits for its turn again.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Callable

from vllm.v1.core.kv_cache_manager import KVCacheManager
from vllm.v1.request import Request

from weft_kv.vllm.held_pages import HeldPages
from weft_kv.vllm.lookups import PromptLookup
from weft_kv.vllm.orders import LoadOrder, Outcome
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.prefills import Prefills
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.request_queue import is_loading
from weft_kv.vllm.transfers import PagedPrefix


class Loads:
    """The loads of one engine."""

    def __init__(self, plan: Plan, cache: KVCacheManager, held: HeldPages, prefills: Prefills) -> None:
        self._plan = plan
        self._cache = cache
        self._held = held
        self._prefills = prefills
        self.loaded_tokens: Counter[str] = Counter()
        """By tier, of the loads that have ended."""

    def device_tokens(self, request: Request) -> int:
        """Estimate the device's hit before the engine asks. vLLM's own search visits each page: for 100,000 tokens, 15 ms."""
        pool, page_tokens = self._cache.block_pool, self._plan.groups[0].page_tokens
        if not self._plan.is_divisible or pool.hash_block_size != page_tokens:
            return int(self._cache.get_computed_blocks(request)[1])
        # A device evicts a prefix from its end.
        return page_tokens * bisect(request.block_hashes, x=False, key=lambda name: not pool.get_cached_block(name, [0]))

    def brings(self, prefix: Prefix, blocks: range) -> bool:
        """Whether the load of another request is about to put one of these blocks into the device's prefix cache."""
        hashes = prefix.hashed(blocks.stop)
        coming = (order.shared_block for request, order in self._held.loads.items() if is_loading(request))
        return bool(self._cache.enable_caching) and any(at in blocks and hashes[at] == block for at, block in coming)

    def order(self, prefix: Prefix, found: PromptLookup, tokens: range, failed: Callable[[], None]) -> Counter[str]:
        """Load these tokens into the pages that the engine has just allocated. Returns how many come from each tier."""
        request, size, tiers = prefix.request, self._plan.block_tokens, found.lookup.tiers
        end_block, rest = divmod(tokens.stop, size)
        had_pages = self._share_pages(request, tokens)
        paged = PagedPrefix(self._plan, prefix.first(end_block), self._cache.get_blocks(request.request_id).blocks)
        transfers = [] if rest else paged.to_load(had_pages)
        first_block = end_block - len(transfers[0].hashes) if transfers else 0

        def by_tier(end: int) -> Counter[str]:
            counts: Counter[str] = Counter()
            for block in range(tokens.start // size, end // size):
                counts[tiers[block - found.first_block]] += min(size, (block + 1) * size - tokens.start)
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

        # Other requests can share any page with full attention, but windows and states only where the load ends. vLLM keeps
        # those in its prefix cache if they are at such a boundary.
        groups = zip(had_pages, self._plan.groups, strict=True)
        shared = min([end_block - 1, *(had * group.page_tokens // size for had, group in groups if group.reach is None)])
        if not self._plan.is_divisible:
            request.shared_prefix_boundary = max(request.shared_prefix_boundary, tokens.stop)
        self._held.load(request, LoadOrder(transfers, prefix.owner, (shared, paged.hashes[shared])), ended)
        return by_tier(tokens.stop)

    def _share_pages(self, request: Request, tokens: range) -> list[int]:
        """Exchange new pages of a request for those that the device has. Returns each group's pages that need no load.

        With windows or recurrent states, vLLM's hit ends where one of these is missing. Its layers with full attention may have
        much more, such as a system prompt that each request would otherwise get a copy of.
        """
        groups, coordinator, pool = self._plan.groups, self._cache.coordinator, self._cache.block_pool
        had_pages = [tokens.start // group.page_tokens for group in groups]
        if all(group.reach is None for group in groups) or not hasattr(coordinator, "find_longest_cache_hit_per_group"):
            return had_pages
        cached, cached_tokens = coordinator.find_longest_cache_hit_per_group(request.block_hashes, tokens.stop)
        for number, (group, manager) in enumerate(zip(groups, coordinator.single_type_managers, strict=True)):
            shared = slice(had_pages[number], cached_tokens[number] // group.page_tokens)
            if group.reach is None and shared.stop > shared.start:
                table = manager.req_to_blocks[request.request_id]
                pool.touch(cached[number][shared])
                pool.free_blocks(table[shared])
                table[shared] = cached[number][shared]
                had_pages[number] = manager.num_cached_block[request.request_id] = shared.stop
        return had_pages
