"""Verification for connectors that can only say how long a hit is: they shorten it, and compare what the engine stores then."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from weft_kv.verification import DEPENDANTS, Comparison, Verifier

COUNTS_MAX: Final = 4096
"""Maximum number of blocks for which hits, or requests, are counted. Those with the oldest one are forgotten."""


class Withholding:
    """The hits of one verifier. Safe from any thread."""

    def __init__(self, verifier: Verifier) -> None:
        self.verifier = verifier
        self._lock = threading.Lock()
        self._counts: OrderedDict[tuple[str, bytes], int] = OrderedDict()

    def shorten(self, hit: Sequence[bytes], usable: Callable[[int], int], *, has_tails: bool = False) -> int:
        """Return how many blocks of a hit are loaded. ``usable`` gives the longest prefix within so many that the engine can use.

        A sample takes no more than ``Verifier.longest`` of them, and never all. But a hit with tails may have no checkpoint
        within that, so it is computed at any length when it becomes popular, as an engine without weft would do once.
        """
        verifier = self.verifier
        verifier.verdicts.refresh()
        if not hit or verifier.checks_all:
            return 0
        wrong = verifier.verdicts.first_wrong(hit)
        if (first := min([*verifier.suspects(hit, range(len(hit))), len(hit) if wrong is None else wrong])) < len(hit):
            return usable(first)
        verifier.count_hit(len(hit))
        is_popular = self._count("hits", hit[-1]) == DEPENDANTS
        if not (due := verifier.due(len(hit) - 1, is_popular=is_popular)):
            return len(hit)
        end = usable(len(hit) - due)
        if not (has_tails and is_popular) and (not end or len(hit) - end > verifier.longest):
            return len(hit)
        verifier.count_sample(len(hit) - end)
        return end

    def first_to_avoid(self, hashes: Sequence[bytes]) -> int | None:
        """Return the position of the first block of a new request's prompt that has a detour.

        The engine's own cache may have a disputed block, which is then never looked up. So that gets one after a few requests.
        """
        verdicts = self.verifier.verdicts
        for at in verdicts.disputed(hashes):
            if self._count("requests", hashes[at]) > DEPENDANTS:
                verdicts.record_unchecked(hashes[at])
        return verdicts.first_wrong(hashes)

    def _count(self, kind: str, block: bytes) -> int:
        with self._lock:
            count = self._counts[kind, block] = self._counts.pop((kind, block), 0) + 1
            if len(self._counts) > COUNTS_MAX:
                self._counts.popitem(last=False)
            return count


class ComparedBlocks:
    """The deviations of some withheld blocks of a hit, in order. Some may be borrowed."""

    def __init__(self) -> None:
        self._own: dict[bytes, tuple[float, float]] = {}
        self._borrowed: dict[int, tuple[float, float]] = {}

    def add(self, own_hash: bytes | None, position: int, result: tuple[float, float]) -> None:
        """Add a block's deviation and tolerance. A borrowed one has no ``own_hash``."""
        if own_hash is None:
            self._borrowed[position] = result
        else:
            self._own[own_hash] = result

    def record(self, verifier: Verifier, *, counts_matches: bool = True) -> None:
        """Tell the verifier of them."""
        own, borrowed = (Comparison.of_blocks(list(results.values())) for results in (self._own, self._borrowed))
        if own and (counts_matches or own.is_mismatch):
            verifier.record(list(self._own), own)
        if borrowed and (counts_matches or borrowed.is_mismatch):
            verifier.record_borrowed(max(self._borrowed) + 1, borrowed)
