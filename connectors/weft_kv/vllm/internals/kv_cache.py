"""The pages of the engine's KV cache, as vLLM's scheduler manages them."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Container, Iterator, Sequence
from typing import Final

from vllm.v1.core.kv_cache_manager import KVCacheManager
from vllm.v1.core.kv_cache_utils import KVCacheBlock, get_block_hash
from vllm.v1.request import Request

from weft_kv.vllm.internals import free_pages
from weft_kv.vllm.internals.groups import groups_of
from weft_kv.vllm.internals.objects import Page

NO_PAGE: Final[Page] = KVCacheBlock(0)
"""vLLM's placeholder where a request has no page."""


class KvCache:
    """The cache of one engine. ``may_relink``: weft knows this version's queue of free pages. Raises ``UnsupportedError``."""

    def __init__(self, manager: KVCacheManager, *, may_relink: bool) -> None:
        self.manager = manager
        self._pool = manager.block_pool
        self._hold = free_pages.borrow if may_relink else free_pages.hold
        self.groups = groups_of(manager)
        self.hash_tokens: int = self._pool.hash_block_size
        """Tokens of each of vLLM's own hashes."""
        self.has_inner_hits: bool = getattr(manager.coordinator, "enable_partial_hash_hits", False)
        """Whether the engine keeps a recurrent state after any of these, also inside a page (``--prefix-match-unit``)."""
        self.has_windows_only_at_steps = any(hasattr(one, "tail_tokens") for one in manager.coordinator.single_type_managers)
        """Whether a drafter has pages only for the window at the end of each step, as DFlash and DSpark from vLLM 0.35 on."""
        self.caches_prefixes: bool = manager.enable_caching
        self.has_events: bool = self.caches_prefixes and self._pool.enable_kv_cache_events
        self.retention_interval: int | None = manager.kv_cache_config.prefix_cache_retention_interval
        """Tokens between the windows and states that vLLM keeps; ``None`` if it keeps all."""

    @property
    def pages(self) -> Sequence[Page]:
        """All pages, by their numbers."""
        pages: Sequence[Page] = self._pool.blocks
        return pages

    @property
    def free_count(self) -> int:
        """Pages that nothing uses or holds."""
        return int(self._pool.get_num_free_blocks())

    def tables(self, request: Request) -> Sequence[Sequence[Page]]:
        """Return a request's pages in each group, from token 0."""
        tables: Sequence[Sequence[Page]] = self.manager.get_blocks(request.request_id).blocks
        return tables

    def hold(self, pages: Sequence[Page]) -> Callable[[], None]:
        """Keep pages from being reused. Returns the function that frees them."""
        return self._hold(self._pool, pages)

    def evicted_next(self, hits: Container[bytes] = ()) -> Iterator[Page]:
        """Return the free pages in the order of their reuse, but for those that a request hits by these of vLLM's hashes."""
        pages = free_pages.coldest_first(self._pool)
        return (page for page in pages if page.block_hash is None or get_block_hash(page.block_hash) not in hits)

    def estimate_hit(self, request: Request) -> int:
        """Return the tokens that the device probably has. vLLM's own search visits each page: for 100,000 tokens, 15 ms."""
        if [(group.page_tokens, group.reach) for group in self.groups] != [(self.hash_tokens, None)]:
            return int(self.manager.get_computed_blocks(request)[1])
        # A device evicts a prefix from its end.
        cached = bisect(request.block_hashes, x=False, key=lambda name: not self._pool.get_cached_block(name, [0]))
        return cached * self.hash_tokens

    def share_pages(self, request: Request, tokens: range) -> list[int]:
        """Exchange the new pages for a load for those that the device has. Returns each group's pages that need no load.

        With windows or recurrent states, vLLM's hit ends where one of these is missing. Its layers with full attention may have
        much more, such as a system prompt that each request would otherwise get a copy of.
        """
        groups, coordinator = self.groups, self.manager.coordinator
        had_pages = [tokens.start // group.page_tokens for group in groups]
        if all(group.reach is None for group in groups) or not hasattr(coordinator, "find_longest_cache_hit_per_group"):
            return had_pages
        cached, cached_tokens = coordinator.find_longest_cache_hit_per_group(request.block_hashes, tokens.stop)
        for number, (group, manager) in enumerate(zip(groups, coordinator.single_type_managers, strict=True)):
            shared = slice(had_pages[number], cached_tokens[number] // group.page_tokens)
            if group.reach is None and shared.stop > shared.start:
                table = manager.req_to_blocks[request.request_id]
                self._pool.touch(cached[number][shared])
                self._pool.free_blocks(table[shared])
                table[shared] = cached[number][shared]
                had_pages[number] = manager.num_cached_block[request.request_id] = shared.stop
        return had_pages


def keep_tail(request: Request, tokens: int) -> None:
    """Have vLLM end a step after so many tokens of a request, and keep the window or state there in its prefix cache."""
    request.shared_prefix_boundary = max(request.shared_prefix_boundary, tokens)
