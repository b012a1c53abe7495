"""Verifies stored pages: withholds the end of a hit, and compares when SGLang has computed these pages and stores them.

SGLang loads only what all ranks have found, so the first rank alone withholds. Each rank compares the pages that it has found but
was not asked to load.
"""

from __future__ import annotations

import ctypes
import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import torch

from weft_kv.deviation import deviation, tolerance
from weft_kv.sglang.pages import Pages, pieces_of
from weft_kv.verification import TOKENS_MAX, Verifier

if TYPE_CHECKING:
    from sglang.srt.mem_cache.pool_host import HostKVCache

PAGES_MAX: Final = 16384
"""Maximum number of pages that wait to be compared. The oldest are forgotten: their requests were aborted."""


class Comparison:
    """The verifications of one rank under one revision. Safe from any thread."""

    def __init__(self, verifier: Verifier, pages: Pages, shortest_hit: int, *, is_first: bool, is_quantised: bool) -> None:
        """``shortest_hit``: SGLang loads no hit of fewer tokens."""
        self.verifier = verifier
        self._pages = pages
        self._shortest = max(1, -(-shortest_hit // pages.page_size))
        self._is_first = is_first
        self._is_quantised = is_quantised
        self._lock = threading.Lock()
        self._unloaded: OrderedDict[str, None] = OrderedDict()

    def shorten(self, hit: list[str], usable: Callable[[int], int]) -> int:
        """Return how many pages of a hit are to be loaded. ``usable`` gives the longest usable prefix within so many pages."""
        end = len(hit)
        if end < self._shortest:
            return end
        if self._is_first:
            if due := self.verifier.due(end):
                shorter = usable(end - due)
                withheld = end - shorter if shorter >= self._shortest else end
                if withheld == due or self.verifier.due(withheld, divisible=False):
                    end -= withheld
            self.verifier.count_hit(end, len(hit) - end)
        with self._lock:
            self._unloaded.update(dict.fromkeys(hit[-max(1, TOKENS_MAX // self._pages.page_size) :]))
            while len(self._unloaded) > PAGES_MAX:
                self._unloaded.popitem(last=False)
        return end

    def take(self, keys: list[str]) -> list[int]:
        """Stop waiting for pages, since they are loaded or computed. Returns the positions of those that were waited for."""
        with self._lock:
            return [position for position, key in enumerate(keys) if self._unloaded.pop(key, False) is None]

    def compare(self, keys: list[str], indices: torch.Tensor, revision: str | None) -> None:
        """Compare those of some computed pages that could have been loaded."""
        size = self._pages.page_size
        results = []
        for position in self.take(keys):
            stored = self._pages.read(keys[position], revision)
            if stored is not None:
                results.append(self._compare_page(stored, indices[position * size : (position + 1) * size]))
        if results:
            found, allowed = _worst(results)
            if self._is_first or found > allowed:
                self.verifier.record(len(results), found, allowed)

    def _compare_page(self, stored: torch.Tensor, indices: torch.Tensor) -> tuple[float, float]:
        results = []
        for pool in self._pages.pools:
            for address, size in pieces_of(pool, indices)[0]:
                computed = torch.frombuffer((ctypes.c_uint8 * size).from_address(address), dtype=torch.uint8)
                found = deviation(_by_layer(pool, computed), _by_layer(pool, stored[:size].clone()), pool.dtype)
                results.append((found, tolerance(pool.dtype, quantised=self._is_quantised)))
                stored = stored[size:]
        return _worst(results)


def _worst(results: list[tuple[float, float]]) -> tuple[float, float]:
    """Of deviations with their tolerances."""
    return max(results, key=lambda result: result[0] / result[1])


def _by_layer(pool: HostKVCache, piece: torch.Tensor) -> torch.Tensor:
    """Give each layer a row, so that one wrong layer is not lost in the average of all."""
    tokens = {"page_first": pool.page_size, "page_first_direct": 1}.get(pool.layout)
    if tokens is None or len(piece) % (tokens * pool.layer_num * pool.dtype.itemsize):
        return piece[None]
    return piece.view(tokens, pool.layer_num, -1).transpose(0, 1).flatten(1)
