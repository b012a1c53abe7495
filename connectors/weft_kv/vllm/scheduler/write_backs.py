"""Decides when backed blocks are written back: shortly before vLLM reuses their pages, or when the node recalls them.

No step waits for that. A request that needs more pages than are written back already waits for its turn a little longer.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Mapping
from itertools import islice
from typing import Final

from weft_kv.recalls import Recalls
from weft_kv.save_budget import SAVE_BYTES_PER_SECOND
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.internals.request_queue import RequestQueue
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.backed_blocks import BackedBlock, BackedBlocks
from weft_kv.vllm.scheduler.held_pages import HeldPages

ORDER_STEPS: Final = 2
"""Steps that are scheduled after an order, before its end is known: one is queued while another runs."""
AHEAD_SHARE: Final = 16
"""At most one in so many pages is written back for requests that have not arrived yet. Device and memory both have these."""
LOOKS: Final = 4
"""While requests only decode, the free pages are looked at so many times until those are used up."""


class WriteBacks:
    """The write-backs of one engine, whose steps have up to ``step_tokens``.

    A request waits for them beyond ``deadline`` only as long as copying should take, and computing their blocks would.
    """

    def __init__(
        self,
        backed: BackedBlocks,
        recalls: Recalls,
        plan: Plan,
        cache: KvCache,
        queue: RequestQueue,
        held: HeldPages,
        *,
        step_tokens: int,
        deadline: float,
    ) -> None:
        self.backed = backed
        self.recalls = recalls
        self._groups = plan.groups
        self._page_tokens = min(group.page_tokens for group in plan.groups)
        self._cache = cache
        self._queue = queue
        self._held = held
        self._step_tokens = step_tokens
        self._deadline = deadline
        sizes = self._pages((ORDER_STEPS + 1) * step_tokens), len(cache.pages) // AHEAD_SHARE
        self._ahead_pages = min(sizes)
        self._round_pages = max(sizes)
        """Further waiting requests join a write-back until it has so many pages."""
        self._look_tokens = self._ahead_pages * step_tokens // self._pages(step_tokens) // LOOKS
        self._tokens_to_look = 0
        self._at_risk: set[BackedBlock] = set()
        """Blocks whose pages running requests may take before a write-back would end."""
        self._waiting_since: dict[Request, float] = {}
        self._last_wait: dict[Request, float] = {}
        """Of the request about which ``has_room`` was asked last."""
        self._awaited_pages = 0
        """What the requests need that this step has put off."""
        self._awaited_hits: set[bytes] = set()
        """vLLM's hashes of the first one's hit. It will not evict these pages, but may evict those of the others' hits."""

    def has_room(self, request: Request, local_tokens: int, loaded_tokens: int) -> bool:
        """Whether a request can get pages, for its load and its first steps, without evicting a backed block."""
        now = time.monotonic()
        since = self._waiting_since.pop(request, now)
        self._last_wait = {request: now - since}
        self._tokens_to_look = 0
        if not (self.backed.by_page or self._held.borrowed_pages):
            return True
        # Its own wait begins with its turn. One write-back for a whole burst would delay the first request like the last.
        if self.is_round_full:
            return False
        rest = request.num_tokens - local_tokens - loaded_tokens
        own = self._pages(loaded_tokens + min(rest, (ORDER_STEPS + 1) * self._step_tokens) + self._page_tokens)
        if not self._awaited_pages:
            hits = set(request.block_hashes[: local_tokens // self._cache.hash_tokens])
            if now > since + self._longest_wait(own) or self._are_written_back(own, hits):
                return True
            self._awaited_hits = hits
        self._waiting_since[request] = since
        self._awaited_pages += own
        return False

    @property
    def is_round_full(self) -> bool:
        """Whether further requests have to wait for a later write-back than this step's."""
        return self._awaited_pages >= self._round_pages

    def take_wait(self, request: Request) -> float:
        """Return the seconds that a request which now gets its pages has waited for write-backs."""
        return self._last_wait.pop(request, 0.0)

    def forget(self, request: Request) -> None:
        """A request ends, and frees its pages."""
        self._waiting_since.pop(request, None)
        self._tokens_to_look = 0

    def order(self, scheduled: Mapping[str, int], tokens: int) -> None:
        """Order what is due with a step of so many tokens. It must not have added blocks yet: they are still to be computed."""
        if self.backed.by_page and self._queue.is_draining:
            self.order_all()
            self.backed.turn_off()
        for slots in self.recalls.take():
            self.backed.write_back(filter(None, map(self.backed.by_slot.get, slots)))
        self._tokens_to_look -= tokens
        if self._tokens_to_look > 0 and not self._at_risk:
            return
        self.backed.drop(one for one in self._at_risk if not one.is_cached)
        self._at_risk = set()
        if self.backed.by_page:
            self._order_coldest(scheduled)
        self._tokens_to_look = self._look_tokens
        self._awaited_pages = 0
        self._awaited_hits = set()

    def order_all(self) -> None:
        """Order everything, the hottest first: the engine is about to empty its cache, or to take no steps."""
        if self.backed.by_page:
            free = self.backed.on(self._cache.evicted_next())
            self.backed.write_back(reversed(dict.fromkeys([*free, *reversed(self.backed.by_slot.values())])))

    def _longest_wait(self, own_pages: int) -> float:
        """A request that gives up evicts the pages before those that are being written back, which are of no use then."""
        borrowed, page_bytes, speed = self._held.borrowed_pages, self.backed.page_bytes, self._held.save_budget.prefill_speed
        copying_seconds = max(own_pages, borrowed) * page_bytes / SAVE_BYTES_PER_SECOND
        computing_seconds = (own_pages + borrowed) * page_bytes / speed if speed else math.inf
        return min(self._deadline + copying_seconds, max(self._deadline, computing_seconds))

    def _are_written_back(self, own_pages: int, hits: Collection[bytes]) -> bool:
        needed = own_pages + self._running_pages({}, ORDER_STEPS + 1, self._page_tokens)
        pages = [page.block_id for page in islice(self._cache.evicted_next(hits), needed)]
        return self.backed.by_page.keys().isdisjoint(pages) and (len(pages) == needed or not self._held.borrowed_pages)

    def _order_coldest(self, scheduled: Mapping[str, int]) -> None:
        # Until a load has ended, its blocks take room at the node, too. After that, further write-backs evict nothing.
        loading = sum(
            len(table) for order in self._held.loads.values() for one in order.transfers for table in one.tables.values()
        )
        wanted = self._running_pages(scheduled, 2 * ORDER_STEPS + 1, self._page_tokens)
        wanted += max(self._awaited_pages, self._ahead_pages - loading)
        # If these were kept from running requests, they would take pages from the middle of a prompt instead of its end.
        too_late = self._running_pages(scheduled, ORDER_STEPS, ORDER_STEPS) if self._queue.running else 0
        pages = list(islice(self._cache.evicted_next(self._awaited_hits), max(too_late, wanted - self._held.borrowed_pages)))
        self._at_risk = set(self.backed.on(pages[:too_late]))
        self.backed.write_back(one for one in reversed(self.backed.on(pages[too_late:])) if one not in self._at_risk)

    def _running_pages(self, scheduled: Mapping[str, int], steps: int, decoded_tokens: int) -> int:
        """Estimate the pages that admitted requests take after this step: for so many of prefill, and then for decode."""
        size, prefill, decode = self._page_tokens, 0, 0
        for request in (*self._queue.running, *self._held.loads):
            computed = request.num_computed_tokens + scheduled.get(request.request_id, 0)
            known = max(computed, request.num_tokens)
            prefill += (known - 1) // size - (computed - 1) // size
            decode += (known + decoded_tokens - 1) // size - (known - 1) // size
        return self._pages(min(prefill * size, steps * self._step_tokens) + decode * size)

    def _pages(self, tokens: int) -> int:
        kept = (tokens if group.reach is None else min(tokens, group.reach + self._step_tokens) for group in self._groups)
        return sum(-(-count // group.page_tokens) for count, group in zip(kept, self._groups, strict=True))
