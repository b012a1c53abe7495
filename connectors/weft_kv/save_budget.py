"""The time of the ranks' saving threads. An engine backs blocks only as fast as it could write them all back.

Ranks load several times as fast as they save. If every loaded block were backed, requests would be admitted at the pace of saves.
That is the lesser evil only if they would otherwise be computed, and if saving is faster than that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

SAVE_BYTES_PER_SECOND: Final = 2e9
"""Speed that saves should have at least: one core copies and sums several times as much."""
BUSY_SHARE: Final = 0.5
"""Of a saving thread's time. It also waits for the engine's steps, and at a busier one most write-backs would queue."""
BURST_SECONDS: Final = 5.0
"""Most time that is saved up, or owed."""
DECAY: Final = 0.99
"""Weight of the past in the speed. Most saves are the single blocks of decode, so it reaches back some hundreds."""


class SaveBudget:
    """A token bucket of seconds. Bytes are those of one rank, which saves at ``bytes_per_second`` until it is measured."""

    def __init__(self, bytes_per_second: float, clock: Callable[[], float]) -> None:
        self.prefill_speed = 0.0
        """Bytes that the engine computes in a second, once that is known."""
        self._byte_seconds = 1 / bytes_per_second
        self._clock = clock
        self._weight = 0.0
        self._seconds = BURST_SECONDS
        self._filled_at = clock()

    def allows(self, *, is_needed: bool) -> bool:
        """Whether further blocks may be backed. ``is_needed``: else the node would evict hot ones."""
        return self._left(self._clock()) > 0 or (is_needed and self.prefill_speed * self._byte_seconds < 1)

    def reserve(self, backed_bytes: int) -> None:
        """Set the time aside for a later write-back."""
        self._spend(backed_bytes * self._byte_seconds)

    def record(self, seconds: float, stored_bytes: int, *, is_reserved: bool) -> None:
        """A save has ended. The speed is fitted by least squares, so that large saves count most: write-backs are large."""
        if not is_reserved:
            self._spend(seconds)
        if stored_bytes and seconds:
            weight = stored_bytes**2
            self._weight = self._weight * DECAY + weight
            self._byte_seconds += (seconds / stored_bytes - self._byte_seconds) * weight / self._weight

    def _spend(self, seconds: float) -> None:
        now = self._clock()
        self._seconds = max(-BURST_SECONDS, self._left(now) - seconds)
        self._filled_at = now

    def _left(self, now: float) -> float:
        return min(BURST_SECONDS, self._seconds + (now - self._filled_at) * BUSY_SHARE)
