"""Decides which blocks an engine computes although they are stored, to compare both, and what follows from the result.

Some blocks have to be checked before they are used: those that other engines have put in question, and every hit for a while
after a mismatch. Of the others, the engine checks a sample: every loaded token earns ``verify_share`` of a token for that. Single
blocks of a prefix that many requests depend on need not be earned; the loads after them pay them back.

A block also deviates if its writer, or this engine, has rightly continued a wrong prefix. So where the engine can, it *traces* a
mismatch before it reports one: it computes the prompt from its beginning, which finds the first wrong block.
"""

from __future__ import annotations

import logging
import threading
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from weft_kv._native import Client
from weft_kv.declaration import Declaration
from weft_kv.verdicts import Verdicts

DEPENDANTS: Final = 8
"""Requests that may depend on loaded blocks before one of these is checked, and between two checks that are not earned."""

TOKENS_MAX: Final = 2048
"""Most tokens that are computed for a sample: about one step."""

WARY_CHECKS: Final = 16
"""Checks that have to match after a mismatch, before hits are used unchecked again."""

PASSED_MAX: Final = 4096
"""Maximum number of blocks of which the engine remembers that they have passed meanwhile."""

UNTRACED_MAX: Final = 64
"""Mismatches that wait for their trace. Beyond that, the oldest is reported as it is."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """How far computed blocks were from the stored ones (``weft_kv.deviation``). It ends at the first wrong one."""

    right_blocks: int
    deviation: float
    """Of the wrong block; else the largest."""
    tolerance: float

    @property
    def is_mismatch(self) -> bool:
        """Whether a wrong block follows the right ones."""
        return self.deviation > self.tolerance

    @staticmethod
    def of_parts(parts: Sequence[Comparison | None]) -> Comparison | None:
        """Return the worst result of the parts of some blocks; ``None`` if one has none, and no other differs."""
        results = [part for part in parts if part]
        decisive = [one for one in results if one.is_mismatch] or (results if len(results) == len(parts) else [])
        return min(decisive, key=lambda one: (one.right_blocks, -one.deviation), default=None)

    @staticmethod
    def of_blocks(results: Sequence[tuple[float, float]]) -> Comparison | None:
        """Sum up the deviation and the tolerance of each of some consecutive blocks."""
        for number, (found, allowed) in enumerate(results):
            if found > allowed:
                return Comparison(number, found, allowed)
        return Comparison(len(results), *worst(results)) if results else None


def worst(results: Sequence[tuple[float, float]]) -> tuple[float, float]:
    """Of deviations with their tolerances."""
    return max(results, key=lambda result: result[0] / result[1])


class Verifier:
    """The verifications of one engine under one revision. Safe from any thread."""

    def __init__(self, client: Client, share: float, block_tokens: int, logger: logging.Logger, *, borrows: bool = False) -> None:
        """``borrows``: an operator has declared some of the engine's settings harmless."""
        self.verdicts = Verdicts(client, logger)
        self.declaration = Declaration(self.verdicts, logger, holds=borrows)
        self.checks_all = share >= 1
        """Whether requests compute their whole hits."""
        self.longest = max(1, TOKENS_MAX // block_tokens)
        """Most blocks of a sample."""
        self._client = client
        self._share = share
        self._block_tokens = block_tokens
        self._logger = logger
        self._lock = threading.RLock()
        self._credit = 0.0
        """Blocks that may be sampled."""
        self._dependants = 0
        """Since the last sample."""
        self._has_verified = False
        self._wary_checks = 0
        self._passed: OrderedDict[bytes, None] = OrderedDict()
        self._untraced: dict[bytes, str] = {}
        """What has deviated, by block."""

    @property
    def may_load(self) -> bool:
        """Whether the engine may load blocks."""
        return self.verdicts.may_load

    @property
    def may_store(self) -> bool:
        """Whether it may store any."""
        return self.verdicts.may_store

    @property
    def is_wary(self) -> bool:
        """Whether some hits are not used before they are checked."""
        return self._wary_checks > 0 or bool(self._untraced) or self.verdicts.has_questions

    def suspects(self, hashes: Sequence[bytes], loaded: range) -> list[int]:
        """Return the positions of the blocks to check before these are used, in order. ``loaded``: what comes from the node."""
        unchecked = self.verdicts.doubted_ends(hashes)
        if loaded and self._wary_checks:
            unchecked += [at for at in (loaded[0], loaded[-1]) if hashes[at] not in self._passed]
        return sorted({*self.verdicts.disputed(hashes), *unchecked})

    def first_untraced(self, hashes: Sequence[bytes]) -> int | None:
        """Return the position of the first of these blocks that has deviated, and waits for its trace."""
        return next((at for at, block in enumerate(hashes) if block in self._untraced), None) if self._untraced else None

    def end_trace(self, block: bytes) -> None:
        """Report a block that has deviated, since those before it cannot be compared."""
        if mismatch := self._untraced.pop(block, None):
            self._report(block, mismatch)

    def due(self, blocks: int, *, is_popular: bool = False) -> int:
        """Return how many of some blocks are to be sampled now. Changes nothing."""
        if not self._share:
            return 0
        if (wanted := min(blocks, self.longest)) <= self._credit:
            return wanted
        return min(blocks, int(self._dependants >= DEPENDANTS and (is_popular or not self._has_verified)))

    def count_hit(self, loaded: int) -> None:
        """Record a request that depends on loaded blocks, and loads so many itself."""
        with self._lock:
            self._dependants += 1
            self._credit = min(self._credit + loaded * self._share, 2 * self.longest)

    def count_sample(self, blocks: int) -> None:
        """Record that so many blocks are computed as a sample."""
        with self._lock:
            self._dependants = 0
            self._credit = max(self._credit - blocks, -self.longest)

    def record(self, hashes: Sequence[bytes], comparison: Comparison, *, is_traceable: bool = False) -> None:
        """Record the comparison of the leading ones of these blocks. ``is_traceable``: those before them can still be checked."""
        right = hashes[: comparison.right_blocks]
        mismatch = self._count(comparison)
        with self._lock:
            self._has_verified = True
            self._wary_checks = WARY_CHECKS if mismatch else max(0, self._wary_checks - 1)
            self._passed.update(dict.fromkeys(right))
            while len(self._passed) > PASSED_MAX:
                self._passed.popitem(last=False)
        for block in right:
            self.verdicts.record_right(block)
        if not is_traceable:
            self._conclude(hashes, len(right), mismatch)
        elif mismatch:
            self._untraced[hashes[len(right)]] = mismatch
            if len(self._untraced) > UNTRACED_MAX:
                self.end_trace(next(iter(self._untraced)))

    def record_borrowed(self, blocks: int, comparison: Comparison) -> None:
        """Record the comparison of a borrowed hit of so many blocks. It blames nobody."""
        if not self._count(comparison):
            self.declaration.record_match(blocks)

    def _count(self, comparison: Comparison) -> str | None:
        """Return what has deviated. Any mismatch ends a declaration: the engine's own blocks may come from borrowed ones."""
        is_mismatch = comparison.is_mismatch
        self._client.count_comparison((comparison.right_blocks + is_mismatch) * self._block_tokens, is_match=not is_mismatch)
        if not is_mismatch:
            return None
        deviates = f"stored KV deviates by {comparison.deviation:.2f} from what this engine computes"
        mismatch = f"{deviates}, expected at most {comparison.tolerance:.2f}"
        self.declaration.give_up(mismatch)
        return mismatch

    def _conclude(self, hashes: Sequence[bytes], right_blocks: int, mismatch: str | None) -> None:
        """Act on a comparison that no trace will follow. It ends the traces of the blocks that it has reached."""
        traced = [block for block in (hashes if mismatch else hashes[:right_blocks]) if self._untraced.pop(block, None)]
        if mismatch:
            self._report(hashes[right_blocks], mismatch)
        elif traced:
            self._logger.error("weft: a stored prompt is right, but the copy on this engine's device is not: it computes it anew")
            self.verdicts.avoid(hashes[0])

    def _report(self, block: bytes, mismatch: str) -> None:
        self._logger.error("weft: %s: it replaces that block, and those after it", mismatch)
        self.verdicts.record_wrong(block, mismatch)
