"""The one owner of the engine's pages that weft holds: those that loads write, and those that saves read.

An order ends when every rank has reported that it no longer touches the pages: it is done, has failed, or was cancelled. Ranks
report with the engine's steps. ``end_all`` needs no step, and no other part of the connector.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from weft_kv.errors import call_all
from weft_kv.save_budget import SAVE_BYTES_PER_SECOND, SaveBudget
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.objects import Page, Request
from weft_kv.vllm.internals.request_queue import RequestQueue
from weft_kv.vllm.orders import LoadOrder, Orders, Outcome, Report, SaveOrder, Transfer

NEEDED_SECONDS_MAX: Final = 0.05
"""Longest that a save keeps pages for which the engine waits, beyond the time that copying should take."""

ORDER_SECONDS_MAX: Final = 60.0
"""Age at which an order, or a report of it, counts as lost."""

STEP_SECONDS_MAX: Final = 1.0
"""Most that a step adds to that age. Ranks cannot report during a step, and one that compiles kernels takes minutes."""


@dataclass(slots=True)
class _OpenOrder:
    ended: Callable[[list[Outcome]], None]
    pages: Sequence[Page] = ()
    """Those of a save."""
    saved_bytes: int = 0
    age: float = 0.0
    deadline: float | None = None
    """Set when the engine first lacks pages that only this order keeps."""
    outcomes: list[Outcome] = field(default_factory=list)


@dataclass(slots=True)
class _Postponed:
    transfers: list[Transfer]
    put_back: Callable[[], None]
    save: Callable[[list[Transfer]], None]


class HeldPages:
    """The open orders of an engine. Each keeps pages, which bounds their number."""

    def __init__(
        self,
        queue: RequestQueue,
        cache: KvCache,
        ranks: int,
        stop_ranks: Callable[[int, list[SaveOrder], float], list[Report]],
    ) -> None:
        """``stop_ranks`` returns when no rank works on an order up to that number, or ever will. It gets last write-backs."""
        self._queue = queue
        self._cache = cache
        self._ranks = ranks
        self._stop_ranks = stop_ranks
        self._last_number = 0
        self._last_step_end = time.monotonic()
        self._open: dict[int, _OpenOrder] = {}
        self._next = Orders()
        self._postponed: dict[Request, _Postponed] = {}
        self._offered: Request | None = None
        self.loads: dict[Request, LoadOrder] = {}
        """Requests that have pages for a load, until they run."""
        self.borrowed_pages = 0
        """Free pages that are being written back."""
        self.save_budget = SaveBudget(SAVE_BYTES_PER_SECOND, time.monotonic)

    def offer(self, request: Request | None) -> None:
        """Name the request for whose load the engine may now allocate pages, so that it ends even if it is never ordered."""
        self._offered = request

    def load(self, request: Request, order: LoadOrder, ended: Callable[[list[Outcome]], int]) -> None:
        """Order a load. ``ended`` gets the outcome of each rank, and returns how many of the request's tokens are valid."""

        def end(outcomes: list[Outcome]) -> None:
            valid_tokens = ended(outcomes)
            self._queue.end_load(request)
            if valid_tokens < request.num_computed_tokens:
                self._queue.put_back(request, valid_tokens)
            if request.is_finished() or not request.num_computed_tokens:
                del self.loads[request]

        self._queue.begin_load(request)
        order.number = self._add(_OpenOrder(end))
        self._next.loads.append(order)
        self.loads[request] = order
        self._offered = None

    def save(self, order: SaveOrder, saved_bytes: int, ended: Callable[[list[Outcome]], None]) -> None:
        """Order a save, and keep its pages from being reused."""
        pages = self._pages_of(order.transfers + order.compared)
        free_before = self._cache.free_count
        put_back = self._cache.hold(pages)
        borrowed = free_before - self._cache.free_count
        self.borrowed_pages += borrowed

        def end(outcomes: list[Outcome]) -> None:
            put_back()
            self.borrowed_pages -= borrowed
            slowest = max(outcomes, key=lambda one: one.seconds)
            stored_bytes = slowest.stored_bytes if slowest.is_done else 0
            self.save_budget.record(slowest.seconds, stored_bytes, is_reserved=order.is_write_back)
            ended(outcomes)

        order.number = self._add(_OpenOrder(end, pages, saved_bytes))
        (self._next.write_backs if order.is_write_back or order.is_postponed else self._next.saves).append(order)

    def postpone(self, request: Request, transfers: list[Transfer], save: Callable[[list[Transfer]], None]) -> None:
        """Keep pages for a save that a later one of the request may replace. ``save`` orders it, if none does."""
        before = self._postponed.get(request)
        self._postponed[request] = _Postponed(transfers, self._cache.hold(self._pages_of(transfers)), save)
        if before is not None:
            before.put_back()

    def postponed(self, request: Request) -> list[Transfer]:
        """Return what that save has."""
        return self._postponed[request].transfers if request in self._postponed else []

    def save_postponed(self, request: Request) -> None:
        """Have that save ordered now."""
        if (postponed := self._postponed.pop(request, None)) is not None:
            call_all([partial(postponed.save, postponed.transfers), postponed.put_back])

    def save_all_postponed(self) -> None:
        """The same for all requests."""
        call_all([partial(self.save_postponed, request) for request in self._postponed])

    def release(self, request: Request) -> None:
        """A request needs no load any more: it runs, or has ended."""
        self._offered = None if self._offered is request else self._offered
        if (order := self.loads.get(request)) is None:
            return
        if order.number in self._open:
            self._next.cancelled.append(order.number)
        else:
            del self.loads[request]

    def take_orders(self) -> Orders:
        """Take what the ranks are to be told with the next step."""
        orders, self._next = self._next, Orders()
        self._offered = None
        return orders

    def record(self, report: Report) -> None:
        """Take what ranks have reported. That may be about orders which ``end_all`` has ended since."""
        for outcome in report.outcomes:
            if (order := self._open.get(outcome.number)) is not None:
                order.outcomes.append(outcome)
                if len(order.outcomes) == self._ranks:
                    self._end(outcome.number)

    def need_pages(self, *, is_urgent: bool) -> bool:
        """The engine lacks pages: cancel saves that keep some for too long. Returns whether it will get any back.

        ``is_urgent``: no running request will free any, or one would be preempted.
        """
        if is_urgent:
            self.save_all_postponed()
        now, frees = time.monotonic(), any(request.is_finished() for request in self.loads)
        seconds = NEEDED_SECONDS_MAX
        for number, order in self._open.items():
            seconds += order.saved_bytes / SAVE_BYTES_PER_SECOND
            if any(page.ref_cnt == 1 for page in order.pages):
                frees = True
                order.deadline = order.deadline or now + seconds
                if now > order.deadline:
                    self._next.cancelled.append(number)
        return frees

    @property
    def is_busy(self) -> bool:
        """Whether an order is open."""
        return bool(self._open)

    def step_ended(self) -> None:
        """The ranks have had a chance to report. Only the oldest order ages: the others may be waiting for it."""
        now = time.monotonic()
        if oldest := next(iter(self._open.values()), None):
            oldest.age += min(now - self._last_step_end, STEP_SECONDS_MAX)
        self._last_step_end = now

    @property
    def is_overdue(self) -> bool:
        """Whether the ranks should long have reported the oldest order."""
        return bool(self._open) and next(iter(self._open.values())).age > ORDER_SECONDS_MAX

    def end_all(self, grace: float) -> None:
        """Give all pages back. Saves get ``grace`` seconds. Requests with a load wait again, as if they had just arrived.

        The pages are back even if this raises. Weft then turns off, so that ranks stop before the next step uses any.
        """
        call_all(
            [self.save_all_postponed, partial(self._stop, grace), self._fail_orders, self._put_requests_back, self.take_orders]
        )

    def _stop(self, grace: float) -> None:
        for report in self._stop_ranks(self._last_number, self._next.write_backs, grace) if self._open else ():
            self.record(report)

    def _fail_orders(self) -> None:
        for number, order in self._open.items():
            order.outcomes.append(Outcome(number))
        call_all([partial(self._end, number) for number in reversed(self._open)])

    def _put_requests_back(self) -> None:
        requests = filter(None, [self._offered, *reversed(self.loads)])
        self.loads.clear()
        call_all(partial(step, request) for request in requests for step in (self._queue.end_load, self._queue.put_back))

    def _pages_of(self, transfers: list[Transfer]) -> list[Page]:
        return [self._cache.pages[number] for number in dict.fromkeys(page for one in transfers for page in one.pages_from(0))]

    def _add(self, order: _OpenOrder) -> int:
        self._last_number += 1
        self._open[self._last_number] = order
        return self._last_number

    def _end(self, number: int) -> None:
        order = self._open.pop(number)
        order.ended(order.outcomes)
