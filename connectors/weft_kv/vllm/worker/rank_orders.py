"""The orders that a rank works on. Each ends once, and from then on nothing here touches its pages.

Pages are copied only under the order's ``Permit``. So an order can be ended while its thread still waits for a node that hangs.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable

from weft_kv._native import Permit
from weft_kv.vllm.orders import Outcome


class RankOrders:
    """The open orders of one rank. Safe from any thread."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._permits: dict[int, Permit] = {}
        self._loads: set[int] = set()
        self._cancelled: set[int] = set()
        self._outcomes: list[Outcome] = []
        self._has_ended_load = False
        self._stopped_up_to = 0

    def open(self, number: int, *, is_load: bool) -> Permit | None:
        """Open an order; ``None`` if ``stop`` has overtaken it."""
        with self._changed:
            if number <= self._stopped_up_to:
                return None
            if is_load:
                self._loads.add(number)
            return self._permits.setdefault(number, Permit())

    def end(self, outcome: Outcome) -> None:
        """End an order, unless it has ended."""
        with self._changed:
            if self._permits.pop(outcome.number, None) is not None:
                self._has_ended_load |= outcome.number in self._loads
                self._loads.discard(outcome.number)
                self._cancelled.discard(outcome.number)
                self._outcomes.append(outcome)
                self._changed.notify_all()

    def cancel(self, numbers: Iterable[int]) -> None:
        """Let no further copy of these orders begin. Does not wait."""
        with self._changed:
            for number in self._permits.keys() & numbers:
                self._permits[number].revoke()
                self._cancelled.add(number)

    def stop(self, last_number: int = 0, grace: float = 0.0) -> None:
        """End all orders, also those up to a number that have not arrived yet. Saves get ``grace`` seconds to finish."""
        with self._changed:
            self._stopped_up_to = max(self._stopped_up_to, last_number)
            self.cancel(self._loads)
            self._changed.wait_for(lambda: self._permits.keys() <= self._cancelled, grace)
            self.cancel(self._permits)
            permits = dict(self._permits)
        for number, permit in permits.items():
            permit.wait()
            self.end(Outcome(number))

    def has_ended_load(self, wait: float) -> bool:
        """Whether a load has ended since the last ``take``, or does within so many seconds."""
        with self._changed:
            self._changed.wait_for(lambda: self._has_ended_load or not self._loads, wait)
            return self._has_ended_load

    def take(self) -> list[Outcome]:
        """Take the outcomes of the orders that have ended."""
        with self._changed:
            for number in [number for number in self._cancelled if not self._permits[number].in_use]:
                self.end(Outcome(number))
            outcomes, self._outcomes = self._outcomes, []
            self._has_ended_load = False
        return outcomes
