"""Chooses the loaded blocks that are sampled: first those on which the most requests depend, also through the device's cache.

Several engines may have written one load, and a fault may come and go. So a much-used load gets *spot checks* all along it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from weft_kv.verification import DEPENDANTS, Verifier

LOADS_MAX: Final = 4096
"""Maximum number of loads that are remembered. Those on which no request has depended for the longest time are forgotten."""


@dataclass(slots=True)
class _Load:
    blocks: range
    checked_blocks: int = 0
    """Leading ones."""
    dependants: int = 0
    spot_checks: int = 0


class Samples:
    """The loads of one engine, by their first blocks."""

    def __init__(self, *, is_divisible: bool) -> None:
        self._is_divisible = is_divisible
        self._loads: OrderedDict[bytes, _Load] = OrderedDict()

    def _count(self, verifier: Verifier, hit: Sequence[bytes], loaded: range) -> list[_Load]:
        """Record a request's hit, of which it loads some blocks. Returns the unchecked loads on which it depends."""
        if loaded:
            load = self._loads.setdefault(hit[loaded.start], _Load(loaded))
            if load.checked_blocks >= len(load.blocks):
                load.checked_blocks = 0
            load.blocks = loaded
            if len(self._loads) > LOADS_MAX:
                self._loads.popitem(last=False)
        unchecked = []
        for first in filter(self._loads.__contains__, hit) if self._loads else ():
            self._loads.move_to_end(first)
            load = self._loads[first]
            load.dependants += 1
            if load.blocks.start + load.checked_blocks < min(load.blocks.stop, len(hit)):
                unchecked.append(load)
        if unchecked:
            verifier.count_hit(len(loaded))
        return unchecked

    def choose(self, verifier: Verifier, hit: Sequence[bytes], loaded: range, start: Callable[[range], bool]) -> None:
        """Record a request's hit, and have some of it sampled if that is due. ``start`` returns whether it could."""
        loads = self._count(verifier, hit, loaded)
        if not loads:
            return
        spots = [(load, blocks) for load in loads if (blocks := self._due_spot(load, len(hit), verifier.longest))]
        if spots and verifier.due(1, is_popular=True):
            load, sample = min(spots, key=lambda spot: (spot[0].spot_checks, -spot[0].dependants))
            if start(sample):
                verifier.count_sample(len(sample))
                load.spot_checks += 1
            return
        load = max(loads, key=lambda one: one.dependants)
        rest = range(load.blocks.start + load.checked_blocks, min(load.blocks.stop, len(hit)))
        sample = rest[: verifier.due(len(rest))]
        if sample and start(sample):
            verifier.count_sample(len(sample))
            load.checked_blocks += len(sample)

    def _due_spot(self, load: _Load, hit_blocks: int, longest: int) -> range:
        """Return the blocks of a load's next spot check, if enough requests have depended on it."""
        blocks, number = range(load.blocks.start, min(load.blocks.stop, hit_blocks)), load.spot_checks
        if self._is_divisible:
            is_due = number < len(blocks) and load.dependants >= DEPENDANTS * (number + 1)
            return blocks[_spread(len(blocks))[number] :][:1] if is_due else range(0)
        # A probe can only begin at a window or a state, so each check is twice as long as the last.
        size = 1 << number
        is_due = size // 2 < min(len(blocks), longest) and load.dependants >= DEPENDANTS * (2 * size - 1)
        return blocks[: min(size, longest)] if is_due else range(0)


@lru_cache(maxsize=64)
def _spread(count: int) -> list[int]:
    """Order so many positions: the first, the last, the middle, the quarters, and so on."""
    order = dict.fromkeys([0, count - 1])
    for level in range(count.bit_length()):
        parts = 2 << level
        order |= dict.fromkeys(count * part // parts for part in range(1, parts, 2))
    return list(order)
