"""Measures how fast the engine computes prompts, from its steps.

Steps end in the order they began. With asynchronous scheduling a step may begin before the last one has ended: its time then
counts from the end of that one.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

STEP_TOKENS_MIN: Final = 256
"""Steps with fewer tokens are ignored: they mostly decode, which is bound by memory bandwidth."""

DECAY: Final = 0.9
"""Weight of the past in the moving average: the last twenty steps make up seven eighths of it."""

STEPS_MAX: Final = 64
"""Maximum number of steps that have begun and not ended: more than any pipeline has."""


class Speed:
    """Moving average of the prompt tokens per second."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._begun: deque[tuple[float, int]] = deque(maxlen=STEPS_MAX)
        self._ended = 0.0
        self._tokens = 0.0
        self._seconds = 0.0

    def begins(self, tokens: int) -> None:
        """Record that a step of ``tokens`` tokens begins."""
        self._begun.append((self._clock(), tokens))

    def ends(self) -> float | None:
        """Record that the oldest step has ended. Returns the new average, if it changed."""
        if not self._begun:
            return None
        now = self._clock()
        begun, tokens = self._begun.popleft()
        took, self._ended = now - max(begun, self._ended), now
        if tokens < STEP_TOKENS_MIN or took <= 0:
            return None
        self._tokens = self._tokens * DECAY + tokens
        self._seconds = self._seconds * DECAY + took
        return self._tokens / self._seconds
