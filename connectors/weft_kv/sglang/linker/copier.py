"""Copies the pages of one pool between the device and slots of the node. A page of a tail is cut into several slots."""

from __future__ import annotations

from typing import NamedTuple

import torch

from weft_kv._native import Client, Lookup, PageCopier, Permit, Stored
from weft_kv.finite import layouts_of
from weft_kv.sglang.linker.pool import Buffer, DevicePool


class _Piece(NamedTuple):
    buffer: Buffer
    in_row: int
    in_slot: int
    size: int

    @property
    def run(self) -> tuple[int, int, int, int, int]:
        return self.buffer.rows.data_ptr() + self.in_row, self.size, self.buffer.rows.stride(0), 0, 1

    @property
    def numbers(self) -> tuple[int, int, torch.dtype | None]:
        is_aligned = all(place % self.buffer.dtype.itemsize == 0 for place in (self.in_row, self.in_slot, self.size))
        return self.in_slot, self.in_slot + self.size, self.buffer.dtype if is_aligned else None


class Copier:
    """Safe from any thread."""

    def __init__(self, pool: DevicePool, slot_bytes: int, pinned_bytes: int) -> None:
        slots = _cut(pool, slot_bytes)
        first = pool.buffers[0].rows
        self._width = len(slots)
        self._numbers = layouts_of([piece.numbers for piece in slot] for slot in slots)
        self._copier = PageCopier(
            None if first.is_cpu else first.device.index,
            [[piece.run for piece in slot] for slot in slots],
            pages=min(len(one.rows) for one in pool.buffers),
            slot_bytes=slot_bytes,
            pinned_bytes=pinned_bytes,
        )

    def load(self, lookup: Lookup, pages: list[int]) -> bool:
        """Returns whether the lookup had all their slots."""
        rows = self._rows(pages)
        return len(lookup) == len(rows) and self._copier.load(lookup, 0, rows, after=0) == len(rows)

    def store(self, client: Client, slots: list[bytes], pages: list[int]) -> Stored:
        """Store those that the node lacks, up to the first with NaN or infinity."""
        return self._copier.store(client.with_numbers(self._numbers), slots, self._rows(pages), Permit(), after=0)

    def _rows(self, pages: list[int]) -> list[tuple[int, list[int]]]:
        return [(slot, [page]) for page in pages for slot in range(self._width)]


def _cut(pool: DevicePool, slot_bytes: int) -> list[list[_Piece]]:
    slots: list[list[_Piece]] = []
    in_slot = slot_bytes
    for buffer in pool.buffers:
        in_row = 0
        while left := buffer.rows.shape[1] - in_row:
            if in_slot == slot_bytes:
                slots.append([])
                in_slot = 0
            size = min(left, slot_bytes - in_slot)
            slots[-1].append(_Piece(buffer, in_row, in_slot, size))
            in_row += size
            in_slot += size
    return slots
