"""Pages of a group of SGLang's host pools as blocks of weft."""

from __future__ import annotations

import ctypes
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

import torch

from weft_kv._native import BlockHasher, Client, Stored
from weft_kv.declaration import take_in_turns
from weft_kv.finite import layouts_of
from weft_kv.settings import Settings
from weft_kv.sglang.contract import Placement
from weft_kv.tails import slot_hash

if TYPE_CHECKING:
    from sglang.srt.mem_cache.pool_host import HostKVCache

Pieces = list[tuple[int, int]]
"""Address and size of each piece of memory that has a page."""

Sources = Sequence[str | None]
"""The revisions under which pages are loaded, the engine's own first."""


class Pages:
    """A rank's part of the pages of a group, by SGLang's own page hashes. A ``revision`` of ``None`` is the contract's."""

    def __init__(
        self,
        client: Client,
        placement: Placement,
        pools: Sequence[HostKVCache],
        settings: Settings,
        counts: Counter[str],
        cache_type: torch.dtype | None = None,
    ) -> None:
        """``cache_type``: that of the engine's KV."""
        self._cache_type = cache_type
        self.client = client
        self.pools = pools
        self.page_size: int = pools[0].page_size
        """Pool indices of a page."""
        self.contract = placement.contract
        self._placement = placement
        self._settings = settings
        self._counts = counts
        self._slot_bytes = placement.contract.rank_bytes(placement.rank)
        self._width = 1
        """Slots of a page."""

    def type_of(self, pool: HostKVCache) -> torch.dtype:
        """Return the type of a pool's numbers. Only those of plain attention with 8 bits are known to have no scales between."""
        is_fp8 = str(self._cache_type).startswith("torch.float8") and pool is self.pools[0]
        return self._cache_type if is_fp8 and type(pool).__name__ == "MHATokenToKVPoolHost" else pool.dtype

    def find(self, keys: list[str], sources: Sources) -> int:
        """Count the leading pages that the node has, after it fetched what other nodes have."""
        return len(self.tiers(keys, sources, self.client))

    def tiers(self, keys: list[str], sources: Sources, client: Client) -> list[str]:
        """Return where each of these pages has come from."""
        tiers: list[str] = []

        def find(revision: str | None, first: int) -> int:
            tiers.extend(self._tiers(keys[first:], revision, client))
            return len(tiers) - first

        take_in_turns(sources, len(keys), find)
        return tiers

    def _tiers(self, keys: list[str], revision: str | None, client: Client) -> list[str]:
        if not keys:
            return []
        lookup = client.lookup(self.hashes(keys, revision), self._settings.load_deadline)
        try:
            lookup.wait(math.inf)
            return lookup.tiers[self._width - 1 :: self._width]
        finally:
            lookup.release()

    def load(self, keys: list[str], indices: torch.Tensor, sources: Sources) -> int:
        """Load leading pages into the pools. Returns how many were loaded."""
        size = self.page_size
        return take_in_turns(sources, len(keys), lambda one, first: self._load_under(keys[first:], indices[first * size :], one))

    def _load_under(self, keys: list[str], indices: torch.Tensor, revision: str | None) -> int:
        done = 0
        for hashes, pages in self._batches(keys, indices, revision):
            loaded = self._load(hashes, pages)
            done += loaded
            if loaded < len(pages):
                break
        self._counts["loaded"] += done
        return done

    def store(self, keys: list[str], indices: torch.Tensor, revision: str | None) -> int:
        """Store pages. Returns how many of the leading ones the node has now."""
        done = 0
        for hashes, pages in self._batches(keys, indices, revision):
            stored = self._store(hashes, pages)
            for count in ("stored", "present", "refused"):
                self._counts[count] += getattr(stored, count) // self._width
            if stored.refused:
                # The node does not say which.
                break
            done += len(pages)
        return done

    def read(self, key: str, revision: str | None) -> torch.Tensor | None:
        """Return the stored bytes of a page, if the node has them."""
        row = self._rows(1)[0]
        loaded = self.client.load(self.hashes([key], revision), row.numpy(), self._settings.load_deadline)
        return row if loaded == self._width else None

    def hashes(self, keys: list[str], revision: str | None) -> list[bytes]:
        """Return the hashes of the slots of pages."""
        contract, _, first = self._placement
        hashes = self._slots_of(BlockHasher(first, revision=revision).named(key.encode() for key in keys))
        return hashes if contract is first else BlockHasher(contract).named(hashes)

    def _load(self, hashes: list[bytes], pages: list[Pieces]) -> int:
        return self.client.load_pieces(hashes, [piece for page in pages for piece in page], self._settings.load_deadline)

    def _store(self, hashes: list[bytes], pages: list[Pieces]) -> Stored:
        return self._finite_only.store_pieces(hashes, [piece for page in pages for piece in page])

    @cached_property
    def _finite_only(self) -> Client:
        """Looks at the first pool. Further ones may have pages that SGLang has not written, such as those of a draft model."""
        size = sum(size for _, size in pieces_of(self.pools[0], torch.arange(self.page_size))[0])
        return self.client.with_numbers(layouts_of([[(0, size, self.type_of(self.pools[0]))]]))

    def _rows(self, pages: int) -> torch.Tensor:
        return torch.zeros(pages, self._width * self._slot_bytes, dtype=torch.uint8, device="cpu")

    def _batches(
        self, keys: list[str], indices: torch.Tensor, revision: str | None
    ) -> Iterator[tuple[list[bytes], list[Pieces]]]:
        """Hashes and pieces of as many pages as are pinned in the node at a time."""
        turn = max(1, self._settings.staging_bytes // (self._width * self._slot_bytes))
        for begin in range(0, len(keys), turn):
            places = indices[begin * self.page_size : (begin + turn) * self.page_size]
            by_page = zip(*(pieces_of(pool, places) for pool in self.pools), strict=True)
            pages = [[piece for pieces in page for piece in pieces] for page in by_page]
            yield self.hashes(keys[begin : begin + turn], revision), pages

    def _slots_of(self, blocks: list[bytes]) -> list[bytes]:
        return blocks


class TailPages(Pages):
    """Pages that are cut into further slots of their blocks. They pass through a buffer, in which the last slot is padded."""

    def __init__(self, block: Pages, pools: Sequence[HostKVCache], slots: range) -> None:
        super().__init__(block.client, block._placement, pools, block._settings, block._counts)  # noqa: SLF001 - of its own base
        self._slots = slots
        self._width = len(slots)

    def _load(self, hashes: list[bytes], pages: list[Pieces]) -> int:
        rows = self._rows(len(pages))
        loaded = self.client.load(hashes, rows.numpy(), self._settings.load_deadline) // self._width
        for buffered, address, size in _places(rows[:loaded], pages[:loaded]):
            ctypes.memmove(address, buffered, size)
        return loaded

    def _store(self, hashes: list[bytes], pages: list[Pieces]) -> Stored:
        rows = self._rows(len(pages))
        for buffered, address, size in _places(rows, pages):
            ctypes.memmove(buffered, address, size)
        return self.client.store(hashes, rows.numpy())

    def _slots_of(self, blocks: list[bytes]) -> list[bytes]:
        return [slot_hash(block, slot) for block in blocks for slot in self._slots]


def pieces_of(pool: HostKVCache, indices: torch.Tensor) -> list[Pieces]:
    """Return the pieces of each page at these indices of a pool."""
    pieces = list(zip(*pool.get_page_buffer_meta(indices), strict=True))
    each = len(pieces) * pool.page_size // len(indices)
    return [pieces[begin : begin + each] for begin in range(0, len(pieces), each)]


def _places(rows: torch.Tensor, pages: list[Pieces]) -> Iterator[tuple[int, int, int]]:
    """Yield the address of each piece in its page's row, its address in its pool, and its size."""
    for row, page in zip(rows, pages, strict=True):
        offset = 0
        for address, size in page:
            yield row.narrow(0, offset, size).data_ptr(), address, size
            offset += size
