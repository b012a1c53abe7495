"""Which pages of which layers go into a block, and which into the slots of its tails (``weft_kv.tails``).

A block has the groups of which a hit needs every page. Windows and recurrent states are packed into further slots of the same
size, in whole pages. Nothing here depends on a model's architecture.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from weft_kv.tails import Tail
from weft_kv.vllm.internals.groups import Group
from weft_kv.vllm.internals.layers import Layer, RankCache


@dataclass(frozen=True, slots=True)
class Run:
    """Pages of a layer that are side by side in a slot."""

    layer: Layer
    pages: range
    """Their numbers among the pages that its section has of one block."""

    @property
    def size(self) -> int:
        """Its bytes."""
        return len(self.pages) * self.layer.page_bytes


Slot = tuple[Run, ...]
"""A rank's part of a slot. Zeros follow the last run."""


@dataclass(frozen=True, slots=True)
class Section:
    """Groups that are stored together: those of the block, or those of a tail."""

    pages: Mapping[int, int]
    """For each group, how many of the last pages of a block are stored."""
    tail: Tail | None = None
    is_state: bool = False


@dataclass(frozen=True, slots=True)
class RankPlan:
    """What one rank copies."""

    slot_bytes: int
    slots: tuple[Mapping[int | None, Slot], ...]
    """For each section, its slots by their number in the tails; that of the block is ``None``."""


@dataclass(frozen=True, slots=True)
class Plan:
    """How an engine's KV cache is stored."""

    groups: Sequence[Group]
    block_tokens: int
    sections: tuple[Section, ...]
    """The block, then its tails."""
    ranks: Mapping[int, RankPlan]
    parts: Sequence[Sequence[RankCache]]
    """Ranks that have the same bytes of a block, and are on the same host."""
    repeated: Plan | None = None
    """That of the layers which all ranks have alike, if they differ in the others. These make a further part of each block."""
    unit: int | None = None
    """Tokens between the places inside a block at which a hit may end; ``None`` if it ends only with whole blocks."""

    @property
    def rank_bytes(self) -> int:
        """What a rank copies of a slot."""
        return self.ranks[0].slot_bytes + (self.repeated.rank_bytes if self.repeated else 0)

    @property
    def is_divisible(self) -> bool:
        """Whether the engine can use the front of a hit without the rest. It cannot with several groups, or with a window."""
        return len(self.groups) == 1 and self.groups[0].reach is None

    @property
    def has_further_hosts(self) -> bool:
        """Whether some ranks are on another host than the scheduler."""
        return len({part[0].host for part in self.parts}) > 1

    @property
    def tails(self) -> list[Tail]:
        """The tails of a block."""
        return [section.tail for section in self.sections if section.tail is not None]


def is_uniform(groups: Sequence[Group], ranks: Sequence[RankCache]) -> bool:
    """Whether all layers are attention with pages of one size."""
    sizes = {(groups[layer.group].page_tokens, layer.page_bytes) for rank in ranks for layer in rank.layers}
    return len(sizes) == 1 and not any(group.is_state or group.reach == 0 for group in groups)


def make_plan(
    groups: Sequence[Group], ranks: Sequence[RankCache], copies: Mapping[int, int], wanted_tokens: int, *, whole_windows: bool
) -> Plan:
    """Plan the slots. ``copies``: for each group, how many consecutive ranks have the same bytes of it.

    ``whole_windows``: windows are part of every block. So they are if no layer has full attention.
    """
    whole_windows |= all(group.reach is not None for group in groups)
    in_block = [at for at, one in enumerate(groups) if one.reach is None or (whole_windows and one.reach and not one.is_state)]
    tokens = _block_tokens(groups, in_block, wanted_tokens)
    alike = math.gcd(*(copies[at] for at in in_block)) or 1
    parts = _parts(ranks, alike)
    if len(in_block) < len(groups) and len({len(part) for part in parts}) > 1:
        # The ranks of each part may have to fill the same number of slots.
        alike, parts = 1, _parts(ranks, 1)

    sections = [Section({at: tokens // groups[at].page_tokens for at in in_block})]
    sizes: dict[int, int] = {}
    slots: dict[int, list[Mapping[int | None, Slot]]] = {}
    for rank in ranks:
        block = tuple(Run(layer, range(sections[0].pages[layer.group])) for layer in rank.layers if layer.group in in_block)
        sizes[rank.rank] = max(1, sum(run.size for run in block), *(layer.page_bytes for layer in rank.layers))
        slots[rank.rank] = [{None: block}]

    first = 0
    for (span, is_state), pages in _tail_pages(groups, in_block, tokens).items():
        packed = {rank.rank: _pack(rank.layers, pages, sizes[rank.rank]) for rank in ranks}
        count = max(map(len, packed.values()))
        # Ranks that share their part of a block, as with MLA, each take slots of their own for a state that they do not share.
        writers = 1 if all(copies[at] % alike == 0 for at in pages) else len(parts[0])
        for part in parts:
            for position, rank in enumerate(part):
                filled = packed[rank.rank] + [()] * (count - len(packed[rank.rank]))
                slots[rank.rank].append(dict(enumerate(filled, first + position % writers * count)))
        sections.append(Section(pages, Tail(range(first, first + count * writers), span), is_state))
        first += count * writers
    return Plan(groups, tokens, tuple(sections), {rank: RankPlan(sizes[rank], tuple(slots[rank])) for rank in sizes}, parts)


def with_inner_ends(plan: Plan, unit: int) -> Plan:
    """Let hits end at each multiple of ``unit`` tokens, if they need no window."""
    has_only_states = bool(plan.tails) and all(section.is_state for section in plan.sections[1:])
    return replace(plan, unit=unit) if has_only_states and unit < plan.block_tokens else plan


def _block_tokens(groups: Sequence[Group], in_block: list[int], wanted: int) -> int:
    step = math.lcm(*(group.page_tokens for group in groups))
    # The engine keeps a state at any multiple of its step. And in a block wider than a window, it has freed the front before the
    # end is computed.
    has_state = any(group.is_state for group in groups)
    has_narrow_window = any((groups[at].reach or wanted) + 1 < wanted for at in in_block)
    return step if has_state or has_narrow_window or wanted % step else wanted


def _parts(ranks: Sequence[RankCache], alike: int) -> list[list[RankCache]]:
    parts: defaultdict[tuple[str, int], list[RankCache]] = defaultdict(list)
    for rank in ranks:
        parts[rank.host, rank.rank // alike].append(rank)
    return list(parts.values())


def _tail_pages(groups: Sequence[Group], in_block: list[int], tokens: int) -> dict[tuple[int, bool], dict[int, int]]:
    """Return the pages of each tail, by its span and by whether it is a state."""
    tails: defaultdict[tuple[int, bool], dict[int, int]] = defaultdict(dict)
    for at, group in enumerate(groups):
        if group.reach and at not in in_block:
            pages = -(-min(group.reach, tokens) // group.page_tokens)
            tails[-(-group.reach // tokens), group.is_state][at] = pages
    return tails


def _pack(layers: Sequence[Layer], pages: Mapping[int, int], slot_bytes: int) -> list[Slot]:
    slots: list[list[Run]] = []
    free = 0
    for layer in layers:
        rest = range(pages.get(layer.group, 0))
        while rest:
            if free < layer.page_bytes:
                slots.append([])
                free = slot_bytes
            run = Run(layer, rest[: free // layer.page_bytes])
            slots[-1].append(run)
            free -= run.size
            rest = rest[len(run.pages) :]
    return [tuple(runs) for runs in slots]
