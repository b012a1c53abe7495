"""Decides where the pages of each pool are stored. All ranks derive the same plan from the shapes of all.

Pools that SGLang moves together are a group. That of the keys and values is the block, and windows and recurrent states are its
tails, so that all share one contract and its memory. A group that fits neither has a contract of its own. So has each pool of a
configuration that earlier releases served, unless ``tails`` is set, so that their pages are still found.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from weft_kv.sglang.pools import DRAFT, KV, RankShape
from weft_kv.sglang.unsupported import UnsupportedError
from weft_kv.tails import Tail


@dataclass(frozen=True, slots=True)
class Group:
    """Pools whose pages are stored one after another."""

    name: str
    pools: tuple[str, ...]
    page_bytes: dict[int, int]
    """By the ranks that have any."""
    writers: dict[int, int]
    """For each of these ranks, the rank that stores its bytes."""
    tail: Tail | None = None
    shares: int = 1
    """Ranks that divide the tail's slots among themselves, since they have one part of a block but different tails."""

    def slots_of(self, rank: int) -> range:
        """Return the slots of the tail that have a rank's bytes."""
        return self.tail.slots[rank % self.shares :: self.shares] if self.tail else range(0)


def plan(ranks: Sequence[RankShape], tp_size: int, repeats: int, *, tails: bool) -> list[Group]:
    """Return the groups, with the block first. ``repeats``: so many consecutive ranks have the bytes of a replicated pool."""
    shapes = {name: shape for rank in ranks for name, shape in rank.pools.items()}
    is_joint = tails or not _had_separate_pools(ranks, tp_size)
    members: dict[str, list[str]] = {KV: []}
    for name, shape in sorted(shapes.items()):
        source = shapes[shape.source]
        joins = is_joint and (shape.page_size, shape.is_replicated) == (source.page_size, source.is_replicated)
        members.setdefault(shape.source if joins else name, []).append(name)
    block, *others = (_group(name, pools, ranks, repeats if shapes[name].is_replicated else 1) for name, pools in members.items())
    if len(block.page_bytes) < len(ranks):
        message = "a rank has no layer with full attention, of which a block could consist: use fewer pipeline stages"
        raise UnsupportedError(message)
    groups = [block]
    first = 0
    for group in others:
        span = shapes[shapes[group.name].source].span
        # A slot is complete once every rank has stored its part.
        if not is_joint or not span or len(group.page_bytes) < len(ranks):
            groups.append(group)
            continue
        shares = 1 if group.writers == block.writers else repeats
        slots = shares * max(-(-size // block.page_bytes[rank]) for rank, size in group.page_bytes.items())
        groups.append(replace(group, tail=Tail(range(first, first + slots), span), shares=shares))
        first += slots
    return groups


def _had_separate_pools(ranks: Sequence[RankShape], tp_size: int) -> bool:
    """Whether releases without tails served this configuration."""
    is_on_one_host = len({rank.host for rank in ranks}) == 1
    return len(ranks) == tp_size and all(
        shape.page_bytes and not name.startswith(DRAFT) and (is_on_one_host or shape.is_replicated)
        for name, shape in ranks[0].pools.items()
    )


def _group(name: str, pools: list[str], ranks: Sequence[RankShape], replicas: int) -> Group:
    sizes = [sum(rank.pools[pool].page_bytes for pool in pools if pool in rank.pools) for rank in ranks]
    page_bytes = {rank: size for rank, size in enumerate(sizes) if size}
    return Group(name, tuple(pools), page_bytes, {rank: rank - rank % replicas for rank in page_bytes})
