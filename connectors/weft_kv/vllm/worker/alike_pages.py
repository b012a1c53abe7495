"""Gathers and scatters the pages of all layers with one operation of torch, if they are alike and in one allocation.

Each operation takes the interpreter's lock from the engine's steps, and decode saves single blocks: one for each layer would cost
a large model half a core.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import numpy as np
import torch

from weft_kv.vllm.internals.layers import Layer
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import RankPlan, Slot


class AlikePages:
    """Copies blocks, without their tails, to and from rows on the cache's device."""

    def __init__(self, views: Mapping[Layer, torch.Tensor], block: Slot) -> None:
        first = views[block[0].layer]
        offsets = [views[run.layer].storage_offset() for run in block for _ in run.pages]
        step = math.gcd(first.stride(0), *offsets)
        self._page_step = first.stride(0) // step
        self._starts = np.array(offsets) // step
        """For each page of a row, where its layer begins in ``_pages``."""
        count = max(offsets) // step + (len(first) - 1) * self._page_step + 1
        self._pages = first.as_strided((count, *first.shape[1:]), (step, *first.stride()[1:]), 0)
        """The allocation, with an entry for each place at which a page may begin."""
        widths = {run.layer.group: len(run.pages) for run in block}
        columns = [(group, page) for group, width in widths.items() for page in range(width)]
        self._groups = list(widths)
        self._columns = np.array([columns.index((run.layer.group, page)) for run in block for page in run.pages])
        """For each page of a row, its position among the numbers that all groups have for the block."""

    @classmethod
    def of(cls, views: Mapping[Layer, torch.Tensor], plan: RankPlan) -> AlikePages | None:
        """Return ``None`` unless such pages fill a rank's part of a block."""
        block = plan.slots[0][None]
        layers = [views[run.layer] for run in block]
        kinds = {(view.untyped_storage().data_ptr(), view.dtype, view.shape, view.stride()) for view in layers}
        return cls(views, block) if len(kinds) == 1 and sum(run.size for run in block) == plan.slot_bytes else None

    def gather(self, rows: torch.Tensor, transfer: Transfer, first: int) -> None:
        """Fill rows with the blocks of a transfer from this one on."""
        places = self._numbers(transfer, first, len(rows)) * self._page_step + self._starts
        torch.index_select(self._pages, 0, self._index(places), out=self._as_pages(rows))

    def scatter(self, rows: torch.Tensor, transfer: Transfer, first: int) -> None:
        """Copy rows into the pages of those blocks."""
        numbers = self._numbers(transfer, first, len(rows))
        places = numbers * self._page_step + self._starts
        # Leading blocks may have pages that are not to be loaded. Selecting the others takes a row's memory on the device.
        first_whole = max(np.flatnonzero(~numbers.all(1)), default=-1) + 1
        for row in range(first_whole):
            wanted = np.flatnonzero(numbers[row])
            self._pages.index_copy_(0, self._index(places[row, wanted]), self._as_pages(rows[row])[self._index(wanted)])
        if first_whole < len(rows):
            self._pages.index_copy_(0, self._index(places[first_whole:]), self._as_pages(rows[first_whole:]))

    def _numbers(self, transfer: Transfer, first: int, count: int) -> np.ndarray:
        """Return the engine's number of each page of each row."""
        tables = []
        for table in (transfer.tables[group] for group in self._groups):
            each = len(table) // len(transfer.hashes)
            tables.append(np.array(table[first * each : (first + count) * each], dtype=np.int64).reshape(count, each))
        return np.hstack(tables)[:, self._columns]

    def _index(self, numbers: np.ndarray) -> torch.Tensor:
        return torch.from_numpy(numbers.ravel()).to(self._pages.device, non_blocking=True)

    def _as_pages(self, rows: torch.Tensor) -> torch.Tensor:
        return rows.view(self._pages.dtype).view(-1, *self._pages.shape[1:])
