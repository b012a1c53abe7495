"""Runs a rank's saves and comparisons in order, beside its scheduler. SGLang keeps a save's pages until it takes the result."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from itertools import takewhile
from typing import Final

COMPARISONS_MAX: Final = 8
"""Comparisons that wait, each with a copy of its pages. Further ones are left out."""


class Saves:
    """The jobs of one rank, which must not raise. There are no more saves than the device has pages."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="weft-save")
        self._saves: deque[Future[bool]] = deque()
        self._comparisons: list[Future[object]] = []

    def add(self, save: Callable[[], bool]) -> None:
        """Append a save, which returns whether its pages need not be offered again."""
        self._saves.append(self._thread.submit(save))

    @property
    def has_room_to_compare(self) -> bool:
        """Whether another comparison may be added."""
        self._comparisons = [one for one in self._comparisons if not one.done()]
        return len(self._comparisons) < COMPARISONS_MAX

    def add_comparison(self, compare: Callable[[], object]) -> None:
        """Append a comparison."""
        self._comparisons.append(self._thread.submit(compare))

    def count_ended(self) -> int:
        """Count the results that can be taken."""
        return sum(1 for _ in takewhile(Future.done, self._saves))

    def take(self) -> bool:
        """Take the oldest result."""
        return self._saves.popleft().result()

    def await_next(self, seconds: float) -> None:
        """Wait at most so long for the oldest save, if there is one."""
        if self._saves:
            wait([self._saves[0]], seconds)

    def settle(self) -> None:
        """Wait for all saves. Each has a deadline."""
        wait(self._saves)

    def clear(self) -> None:
        """Wait for all saves, and forget their results."""
        self.settle()
        self._saves.clear()

    def close(self) -> None:
        """End the thread."""
        self._thread.shutdown(cancel_futures=True)
