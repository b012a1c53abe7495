"""Orders the blocks that a step completes to be saved, with the tails that later hits will need."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from weft_kv._native import Lookup
from weft_kv.verification import Comparison
from weft_kv.vllm.identity.origins import Origin, Origins
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.objects import Page, State
from weft_kv.vllm.orders import Outcome, SaveOrder, Transfer
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.backed_blocks import BackedBlocks
from weft_kv.vllm.scheduler.held_pages import HeldPages
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.response_windows import ResponseWindows
from weft_kv.vllm.scheduler.transfers import Checkpoints, PagedPrefix

TEMPLATE_TOKENS: Final = 16
"""Tokens at a prompt's end that a chat template may change in the next turn: those that open the response."""


@dataclass(slots=True)
class Progress:
    """How far the blocks of a request are saved."""

    saved_blocks: int = 0
    """Leading blocks that the node has, or that have an order to save them."""
    withheld: range = range(0)
    """Blocks that the node has, and that the engine computes to verify them. Those before were loaded."""
    lookup: Lookup | None = None
    """Until it is answered, the node is taken to have what the device has."""
    gap: int | None = None
    """The first block that the device has, and that the node has lost. No other engine gets past it."""
    fills_gap: bool = False
    """Whether it is saved again even if no new block follows: that evicts nothing, or a router relies on it."""
    compared_blocks: int = 0
    """Leading blocks of those that are withheld."""
    has_run: bool = False
    """Whether a step has computed the request since it got its pages."""
    borrowed: Prefix | None = None
    """The hashes of what it has loaded or withheld, if these are not its own."""
    inner_ends: list[bytes] = field(default_factory=list)
    """Those that have an order to save them."""

    def note_borrowed(self, prefix: Prefix) -> None:
        """Have all blocks saved, since they were found under other engines' hashes."""
        self.borrowed, self.gap, self.fills_gap = prefix, 0, True

    def read_lookup(self) -> None:
        """Learn of a gap, if the node has answered."""
        if self.lookup is not None and self.lookup.done:
            self.gap = self.lookup.stored if self.lookup.stored < self.withheld.start else None
            self.fills_gap |= self.lookup.has_room
            self.lookup = None

    def first_to_save(self, end: int) -> int:
        """Return where a save of the first ``end`` blocks begins."""
        self.read_lookup()
        if self.gap is not None and (self.fills_gap or end > self.withheld.start):
            self.saved_blocks, self.gap = self.gap, None
        return self.saved_blocks


class Saves:
    """The saves of one engine."""

    def __init__(self, origins: Origins, plan: Plan, cache: KvCache, held: HeldPages, backed: BackedBlocks) -> None:
        self._origins = origins
        self._plan = plan
        self._cache = cache
        self._held = held
        self._backed = backed
        self._responses = ResponseWindows(plan, held)
        interval = cache.retention_interval
        self._interval = 1 if interval is None else -(-interval // plan.block_tokens)
        self._has_tails = bool(plan.tails)
        self._has_further_hosts = plan.has_further_hosts
        self._section_bytes = [len(slots) * plan.rank_bytes for slots in plan.ranks[0].slots]
        """What a rank copies of a block."""
        self._ordered: set[bytes] = set()
        """Blocks of the open orders: requests that arrive together save their common prefix once."""

    def order(self, prefix: Prefix, progress: Progress, end: int, states: list[State], origin: Origin) -> None:
        """Save what is new of a request's first ``end`` blocks."""
        first, hashes = progress.first_to_save(end), prefix.hashed(end)
        if end > first > 0:
            # A save has only the new blocks. Tell the node which prefix they continue, so that it evicts them before that prefix.
            end = self._origins.client.extend(hashes, first, end=end)
        progress.saved_blocks = max(first, end)
        if end <= first and not states:
            return

        paged = PagedPrefix(self._plan, hashes, self._cache.tables(prefix.request))
        tails = self._tails(prefix, paged, range(first, end), states, progress) if self._has_tails else []
        if self._has_tails and (windows := paged.windows(range(first, end), self._checkpoints(prefix).may_need)):
            self._responses.add(prefix.request, windows, partial(self._open_postponed, prefix.owner, origin))
        while first < end and hashes[first] in self._ordered:
            first += 1
        blocks = paged.blocks(range(first, end))
        if blocks or tails:
            before = hashes[:first] if self._has_further_hosts else []
            self._open(SaveOrder(blocks + tails, prefix.owner, before), blocks[0].hashes if blocks else [], origin)

    def order_inner_ends(self, prefix: Prefix, progress: Progress, final_tokens: int, states: list[State]) -> None:
        """Save those of these states that are inside a block, each with what that block has so far.

        The engine goes on writing its pages beyond that end, which no hit reads. So they are not backed.
        """
        by_end: dict[int, dict[int, Page]] = {}
        for group, page, tokens in states:
            if tokens <= final_tokens and tokens // self._plan.block_tokens <= progress.saved_blocks:
                by_end.setdefault(tokens, {})[group] = self._cache.pages[page]
        for tokens, pages in by_end.items():
            if len(pages) == sum(group.is_state for group in self._plan.groups) and (name := prefix.inner_end(tokens)):
                before = prefix.first(tokens // self._plan.block_tokens)
                paged = PagedPrefix(self._plan, before, self._cache.tables(prefix.request)).with_inner_end(name, tokens, pages)
                order = SaveOrder(paged.last_to_save(), prefix.owner, before if self._has_further_hosts else [])
                self._held.save(order, self._bytes_of(order), lambda _: None)
                progress.inner_ends.append(name)

    def compare_withheld(self, prefix: Prefix, progress: Progress, end: int) -> None:
        """Compare the withheld ones of a request's first ``end`` blocks, each once."""
        complete = progress.withheld[: max(0, end - progress.withheld.start)]
        if due := complete[progress.compared_blocks :]:
            progress.compared_blocks = len(complete)
            # That of the weights which have computed the blocks.
            verifier = self._origins.verifier

            def record(hashes: list[bytes], result: Comparison | None) -> None:
                if result and progress.borrowed:
                    verifier.record_borrowed(due.stop, result)
                elif result:
                    verifier.record(hashes, result)

            self.compare(progress.borrowed or prefix, due, record)

    def compare(self, prefix: Prefix, blocks: range, ended: Callable[[list[bytes], Comparison | None], None]) -> None:
        """Compare computed blocks with the stored ones. ``ended`` gets those that still had pages, and the worst result."""
        paged = PagedPrefix(self._plan, prefix.hashed(blocks.stop), self._cache.tables(prefix.request))
        if not (compared := paged.blocks(blocks)):
            ended([], None)
            return
        hashes = compared[0].hashes

        def end(outcomes: list[Outcome]) -> None:
            ended(hashes, Comparison.of_parts([outcome.comparison for outcome in outcomes]))

        self._held.save(SaveOrder([], prefix.owner, compared=compared), len(hashes) * self._section_bytes[0], end)

    def back_hit(self, prefix: Prefix, progress: Progress, local_tokens: int, origin: Origin) -> None:
        """Back what a request has loaded, and what it has found on the device after that was written back."""
        if not self._backed.is_wanted:
            return
        end = progress.withheld.start
        hashes, known = prefix.hashed(end), self._backed.by_slot
        on_device = min(end, local_tokens // self._plan.block_tokens)
        blocks = range(next((at for at in range(on_device) if hashes[at] not in known), on_device), end)
        paged = PagedPrefix(self._plan, hashes, self._cache.tables(prefix.request))
        tails = self._tails(prefix, paged, blocks, [], progress) if self._has_tails else []
        self._backed.add(paged.blocks(blocks) + tails, prefix.owner, origin)

    def _tails(
        self, prefix: Prefix, paged: PagedPrefix, blocks: range, states: list[State], progress: Progress
    ) -> list[Transfer]:
        size = self._plan.block_tokens
        kept = self._cached_states(paged, blocks)
        for group, page, boundary in states:
            if boundary % size == 0 and progress.withheld.start < boundary // size <= blocks.stop:
                kept[boundary // size - 1, group] = page
        return paged.windows(blocks, self._checkpoints(prefix).need) + paged.states(kept)

    def _checkpoints(self, prefix: Prefix) -> Checkpoints:
        request, size = prefix.request, self._plan.block_tokens
        # Windows of several blocks overlap, so a further checkpoint costs little.
        changing = size if any(tail.span > 1 for tail in self._plan.tails) else min(size, TEMPLATE_TOKENS)
        prompt, before = (prefix.loadable(request.num_prompt_tokens - less) for less in (0, changing))
        return Checkpoints(prompt, before, request.shared_prefix_boundary // size, self._interval)

    def _cached_states(self, paged: PagedPrefix, blocks: range) -> dict[tuple[int, int], int]:
        """Return the states after these blocks that are in vLLM's prefix cache. It offers only new ones."""
        kept = {}
        for number, group in enumerate(self._plan.groups):
            for block in blocks if group.is_state else ():
                boundary = (block + 1) * self._plan.block_tokens
                page = paged.tables[number][boundary // group.page_tokens - 1]
                if page.block_id and page.block_hash_num_tokens == boundary:
                    kept[block, number] = page.block_id
        return kept

    def _open_postponed(self, owner: bytes, origin: Origin, transfers: list[Transfer]) -> None:
        if self._origins.is_current(origin):
            self._open(SaveOrder(transfers, owner, is_postponed=True), [], origin)

    def _open(self, order: SaveOrder, hashes: list[bytes], origin: Origin) -> None:
        def ended(outcomes: list[Outcome]) -> None:
            self._ordered.difference_update(hashes)
            if self._backed.is_wanted and all(outcome.is_done for outcome in outcomes):
                self._backed.add(order.transfers, order.owner, origin)

        self._ordered.update(hashes)
        self._held.save(order, self._bytes_of(order), ended)

    def _bytes_of(self, order: SaveOrder) -> int:
        return sum(len(one.hashes) * self._section_bytes[one.section] for one in order.transfers)
