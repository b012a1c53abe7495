"""Which of the engine's pages a load fills, and which a save stores, by the sections of the plan.

Page 0 is vLLM's placeholder where a request has none. It is never read or written.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from weft_kv.vllm.internals.kv_cache import NO_PAGE
from weft_kv.vllm.internals.objects import Page
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import Plan


@dataclass(frozen=True, slots=True)
class Checkpoints:
    """Where later prompts are expected to leave a request's prefix, in blocks. Windows are stored only for these places."""

    prompt: int
    """The prompt's last hit."""
    before_prompt: int
    """The same, or one less if the next prompt may differ in that block."""
    branch: int
    """Where it has left an earlier prompt."""
    interval: int
    """vLLM's ``--prefix-cache-retention-interval``; 0 for none."""

    def need(self, block: int, span: int) -> bool:
        """Whether a block is among the last ``span`` before a checkpoint."""
        is_periodic = self.interval > 0 and -(block + 1) % self.interval < span
        return is_periodic or self.before_prompt - span <= block < self.prompt or self.branch - span <= block < self.branch

    def may_need(self, block: int, span: int) -> bool:
        """Whether only the end of the response may need it."""
        return block >= self.prompt and not self.need(block, span)


@dataclass(slots=True)
class PagedPrefix:
    """The blocks of a request, and its pages in the engine."""

    plan: Plan
    hashes: Sequence[bytes]
    tables: Sequence[Sequence[Page]]
    """Pages of each group, from token 0."""

    def running_states(self, tokens: int) -> dict[int, Page]:
        """Return for each recurrent group the page from which the request goes on after so many tokens."""
        groups = enumerate(self.plan.groups)
        return {at: self.tables[at][(tokens - 1) // group.page_tokens] for at, group in groups if group.is_state}

    def with_inner_end(self, name: bytes, tokens: int, states: Mapping[int, Page]) -> PagedPrefix:
        """Return the prefix up to an inner end, as if that were a last block which had these states, and lacked further pages."""
        blocks, tables = tokens // self.plan.block_tokens, []
        for at, (group, table) in enumerate(zip(self.plan.groups, self.tables, strict=True)):
            count = (blocks + 1) * self.plan.block_tokens // group.page_tokens
            filled = table[: -(-tokens // group.page_tokens)]
            tables.append(
                [NO_PAGE] * (count - 1) + [states[at]] if at in states else [*filled, *[NO_PAGE] * (count - len(filled))]
            )
        return PagedPrefix(self.plan, [*self.hashes[:blocks], name], tables)

    def last_to_save(self) -> list[Transfer]:
        """Return the last block with its tails. Where it lacks pages, it repeats one, since all of a slot has to be written."""
        last = [len(self.hashes) - 1]
        transfers = [transfer for section in range(len(self.plan.sections)) for transfer in self._transfer(section, last)]
        for table in transfers[0].tables.values():
            table[:] = [page or table[0] for page in table]
        return transfers

    def to_load(self, had_pages: Sequence[int]) -> list[Transfer]:
        """Return what makes all blocks usable in an engine that has so many leading pages of each group."""
        tables = [[NO_PAGE] * had + [*table[had:]] for had, table in zip(had_pages, self.tables, strict=True)]
        lacking = PagedPrefix(self.plan, self.hashes, tables)
        local_tokens = min(had * group.page_tokens for had, group in zip(had_pages, self.plan.groups, strict=True))
        transfers = []
        for number, section in enumerate(self.plan.sections):
            first = max(local_tokens // self.plan.block_tokens, len(self.hashes) - section.tail.span if section.tail else 0)
            while first < len(self.hashes) and not any(lacking._pages(number, first)):
                first += 1
            transfers += lacking._transfer(number, range(first, len(self.hashes)))
        return transfers

    def blocks(self, wanted: range) -> list[Transfer]:
        """Return these blocks without tails, as far as they follow the last page that the engine has freed."""
        whole = self._transfer(0, wanted)
        if not whole or all(map(all, whole[0].tables.values())):
            return whole
        first = max((block + 1 for block in wanted if not all(self._pages(0, block))), default=wanted.start)
        return self._transfer(0, range(first, wanted.stop))

    def windows(self, wanted: range, need: Callable[[int, int], bool]) -> list[Transfer]:
        """Return the windows of some of these blocks. ``need`` gets a block, and the span of a window."""
        transfers = []
        for number, section in enumerate(self.plan.sections):
            if section.tail is not None and not section.is_state:
                needed = (block for block in wanted if need(block, section.tail.span))
                transfers += self._transfer(number, [block for block in needed if all(self._pages(number, block))])
        return transfers

    def states(self, kept: Mapping[tuple[int, int], int]) -> list[Transfer]:
        """Return the recurrent states that all groups have. ``kept``: block and group → page with the state after the block."""
        transfers = []
        for number, section in enumerate(self.plan.sections):
            blocks = sorted({block for block, _ in kept if all((block, group) in kept for group in section.pages)})
            if section.is_state and blocks:
                tables = {group: [kept[block, group] for block in blocks] for group in section.pages}
                transfers.append(Transfer(number, [self.hashes[block] for block in blocks], tables))
        return transfers

    def _transfer(self, section: int, blocks: Sequence[int]) -> list[Transfer]:
        if not blocks:
            return []
        groups = self.plan.sections[section].pages
        tables = {group: [page for block in blocks for page in self._of_group(section, block, group)] for group in groups}
        return [Transfer(section, [self.hashes[block] for block in blocks], tables)]

    def _pages(self, section: int, block: int) -> list[int]:
        return [page for group in self.plan.sections[section].pages for page in self._of_group(section, block, group)]

    def _of_group(self, section: int, block: int, group: int) -> Sequence[int]:
        end = (block + 1) * self.plan.block_tokens // self.plan.groups[group].page_tokens
        return [page.block_id for page in self.tables[group][end - self.plan.sections[section].pages[group] : end]]
