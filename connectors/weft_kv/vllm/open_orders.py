"""Orders that not all ranks have finished, and what each keeps until then."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from vllm.v1.core.kv_cache_utils import KVCacheBlock

from weft_kv.vllm.orders import Comparison, Done

ORDER_SECONDS_MAX: Final = 5.0
"""Seconds after which vLLM no longer waits for an order: the node may hang. The order's pages are kept all the same."""


@dataclass(slots=True)
class _OpenOrder:
    ranks: int
    """Ranks that have not finished it."""
    finish: Callable[[list[Comparison]], None]
    pages: Sequence[KVCacheBlock]
    """The engine's pages that are being saved."""
    since: float
    comparisons: list[Comparison] = field(default_factory=list)


class OpenOrders:
    """The open orders of an engine. Each keeps pages of the engine, which bounds their number."""

    def __init__(self, ranks: int) -> None:
        self._ranks = ranks
        self._numbers = itertools.count(1)
        self._orders: dict[int, _OpenOrder] = {}

    def open(self, finish: Callable[[list[Comparison]], None], pages: Sequence[KVCacheBlock] = ()) -> int:
        """Open an order, and call ``finish`` when every rank has finished it. Returns the number of the order."""
        number = next(self._numbers)
        self._orders[number] = _OpenOrder(self._ranks, finish, pages, time.monotonic())
        return number

    def done(self, done: Done) -> None:
        """Record the ranks that have finished orders."""
        for number, comparison in done.comparisons:
            self._orders[number].comparisons.append(comparison)
        for number, ranks in done.orders.items():
            order = self._orders[number]
            order.ranks -= ranks
            if not order.ranks:
                del self._orders[number]
                order.finish(order.comparisons)

    @property
    def waits(self) -> bool:
        """Whether an order should soon be finished. Ranks report that with the engine's steps."""
        return bool(self._recent)

    @property
    def frees(self) -> bool:
        """Whether the engine gets pages back when the open orders are finished."""
        return any(page.ref_cnt == 1 for order in self._recent for page in order.pages)

    @property
    def _recent(self) -> list[_OpenOrder]:
        oldest = time.monotonic() - ORDER_SECONDS_MAX
        return [order for order in self._orders.values() if order.since > oldest]
