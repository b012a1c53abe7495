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
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.pages import Pages, Sources, pieces_of
from weft_kv.verification import Verifier, worst
from weft_kv.withholding import ComparedBlocks, Withholding

if TYPE_CHECKING:
    from sglang.srt.mem_cache.pool_host import HostKVCache

PAGES_MAX: Final = 16384
"""Maximum number of pages that wait to be compared. The oldest are forgotten: their requests were aborted."""


class Comparison:
    """The verifications of one rank under one revision. Safe from any thread."""

    def __init__(self, verifier: Verifier, pages: Pages, engine: Engine, *, is_first: bool) -> None:
        self.verifier = verifier
        self.withholding = Withholding(verifier)
        self._pages = pages
        self._engine = engine
        self._shortest = max(1, -(-engine.shortest_hit // pages.page_size))
        """SGLang loads no hit of fewer pages."""
        self._is_first = is_first
        self._lock = threading.Lock()
        self._unloaded: OrderedDict[str, int] = OrderedDict()
        """With their positions in their hits."""

    def shorten(self, hit: list[str], own: int, revision: str | None, usable: Callable[[int], int]) -> int:
        """Return how many pages of a hit are to be loaded. ``usable`` gives the longest usable prefix within so many pages.

        ``own``: how many come before the first borrowed one.
        """
        end = len(hit)
        if self._is_first:
            if own < end and not self.verifier.declaration.covers(end):
                end = usable(own)
            hashes = self._pages.hashes(hit[:end] if end >= self._shortest else [], revision)
            shorter = self.withholding.shorten(hashes, lambda most: kept if (kept := usable(most)) >= self._shortest else 0)
            end = shorter if hashes else end
        with self._lock:
            awaited = range(end, len(hit))[:PAGES_MAX] if self._is_first else range(len(hit))[-self.verifier.longest :]
            self._unloaded.update({hit[at]: at for at in awaited})
            while len(self._unloaded) > PAGES_MAX:
                self._unloaded.popitem(last=False)
        return end

    def take(self, keys: list[str]) -> dict[int, int]:
        """Stop waiting for pages, since they are loaded or computed.

        Returns the positions of those that were waited for: among ``keys``, and in their hits.
        """
        with self._lock:
            return {position: self._unloaded.pop(key) for position, key in enumerate(keys) if key in self._unloaded}

    def compare(self, keys: list[str], indices: torch.Tensor, sources: Sources) -> None:
        """Compare those of some computed pages that could have been loaded."""
        size = self._pages.page_size
        compared = ComparedBlocks()
        for position, in_hit in self.take(keys).items():
            for revision in sources:
                if (stored := self._pages.read(keys[position], revision)) is not None:
                    own_hash = self._pages.hashes([keys[position]], revision)[0] if revision == sources[0] else None
                    compared.add(own_hash, in_hit, self._compare_page(stored, indices[position * size : (position + 1) * size]))
                    break
        compared.record(self.verifier, counts_matches=self._is_first)

    def _compare_page(self, stored: torch.Tensor, indices: torch.Tensor) -> tuple[float, float]:
        results = []
        for pool in self._pages.pools:
            kind = self._pages.type_of(pool)
            limit = tolerance(kind, quantised=self._engine.is_quantised, four_bits=self._engine.has_four_bits)
            for address, size in pieces_of(pool, indices)[0]:
                computed = torch.frombuffer((ctypes.c_uint8 * size).from_address(address), dtype=torch.uint8)
                results.append((deviation(_by_layer(pool, computed), _by_layer(pool, stored[:size].clone()), kind), limit))
                stored = stored[size:]
        return worst(results)


def _by_layer(pool: HostKVCache, piece: torch.Tensor) -> torch.Tensor:
    """Give each layer a row, so that one wrong layer is not lost in the average of all."""
    tokens = {"page_first": pool.page_size, "page_first_direct": 1}.get(pool.layout)
    if tokens is None or len(piece) % (tokens * pool.layer_num * pool.dtype.itemsize):
        return piece[None]
    return piece.view(tokens, pool.layer_num, -1).transpose(0, 1).flatten(1)
