"""Chooses the loaded blocks that are sampled: first those on which the most requests depend, also through the device's cache."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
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
    was_sampled: bool = False


class Samples:
    """The loads of one engine, by their first blocks."""

    def __init__(self) -> None:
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
        load = max(loads, key=lambda one: (_is_popular(one), one.dependants))
        rest = range(load.blocks.start + load.checked_blocks, min(load.blocks.stop, len(hit)))
        sample = rest[: verifier.due(len(rest), is_popular=_is_popular(load))]
        if sample and start(sample):
            verifier.count_sample(len(sample))
            load.checked_blocks += len(sample)
            load.was_sampled = True


def _is_popular(load: _Load) -> bool:
    return load.dependants >= DEPENDANTS and not load.was_sampled
