"""Copies directly between the engine's KV cache and the node's memory: one native call for many slots, and no buffer.

This needs pages that are contiguous, in logical order. They may differ in size. Other caches are copied through rows on the
device (``pages``), and so are equal pages that are too small for a GPU's link.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import Final

import torch

from weft_kv._native import Client, Lookup, PageCopier, Permit, Stored
from weft_kv.vllm.internals.layers import Layer
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import RankPlan, Run
from weft_kv.vllm.worker.streams import Streams, handle_of

logger = logging.getLogger("vllm.weft")

PIECE_BYTES_MIN: Final = 28 << 10
"""Smallest equal pieces that are copied directly. Smaller ones reach an eighth of the link's speed (H100, vllm#42212)."""

TURN_BYTES: Final = 256 << 20
"""Bytes of a load that are copied before other loads have their turn: 5 ms on the fastest links."""


class DeviceCopies:
    """Copies for some sections of one rank's cache."""

    def __init__(
        self, views: Mapping[Layer, torch.Tensor], plan: RankPlan, sections: Sequence[int], streams: Streams, pinned_bytes: int
    ) -> None:
        self._views = views
        """Keeps the memory of which the copier has the addresses."""
        self.sections: dict[int, tuple[range, dict[int, int]]] = {}
        """For each section, the copier's numbers of its slots, and the pages that each group has of a block."""
        layouts: list[list[tuple[int, int, int, int, int]]] = []
        for section in sections:
            slots = plan.slots[section].values()
            widths: dict[int, int] = {}
            for run in (run for slot in slots for run in slot):
                widths[run.layer.group] = max(widths.get(run.layer.group, 0), run.pages.stop)
            starts = dict(zip(widths, accumulate(widths.values(), initial=0), strict=False))
            self.sections[section] = range(len(layouts), len(layouts) + len(slots)), widths
            layouts += [[_placed(run, views[run.layer], starts[run.layer.group]) for run in slot] for slot in slots]
        device, pages = streams.number if streams.on_gpu else None, min(map(len, views.values()))
        self._copier = PageCopier(device, layouts, pages=pages, slot_bytes=plan.slot_bytes, pinned_bytes=pinned_bytes)
        self._turn = max(1, TURN_BYTES // plan.slot_bytes)
        """Slots that are loaded at a time."""

    @classmethod
    def of(cls, views: Mapping[Layer, torch.Tensor], plan: RankPlan, streams: Streams, pinned_bytes: int) -> DeviceCopies | None:
        """Return copies for the sections that allow them; ``None`` if none does."""
        if not streams.on_gpu and streams.device.type != "cpu":
            return None
        sections = []
        for section, slots in enumerate(plan.slots):
            runs = [run for slot in slots.values() for run in slot]
            if not all(views[run.layer][0].is_contiguous() for run in runs):
                logger.info("weft: copying through a buffer, since pages are not contiguous in this engine's KV cache")
            elif streams.on_gpu and section == 0 and _are_small_and_equal(runs, views):
                logger.info(
                    "weft: copying through a buffer, since pages have %d bytes: see --block-size", runs[0].layer.page_bytes
                )
            else:
                sections.append(section)
        try:
            return cls(views, plan, sections, streams, pinned_bytes) if sections else None
        except RuntimeError as error:
            logger.warning("weft: cannot copy directly between this engine's KV cache and the node: %s", error)
            return None

    def load(self, lookup: Lookup, transfer: Transfer, ready: torch.cuda.Event | None) -> Iterator[int]:
        """Load a lookup into a transfer's pages, after ``ready``, a turn at a time; yields the number of slots in each."""
        rows = self._rows(transfer)
        for first in range(0, len(rows), self._turn):
            copied = self._copier.load(lookup, first, rows[first : first + self._turn], after=handle_of(ready))
            yield copied
            if copied < self._turn:
                return

    def store(
        self, client: Client, hashes: list[bytes], transfer: Transfer, ready: torch.cuda.Event | None, permit: Permit
    ) -> Iterator[Stored]:
        """Store a transfer's slots under these hashes, after ``ready``."""
        yield self._copier.store(client, hashes, self._rows(transfer), permit, after=handle_of(ready))

    def _rows(self, transfer: Transfer) -> list[tuple[int, list[int]]]:
        """Return for each slot its layout, and the pages of its block."""
        layouts, widths = self.sections[transfer.section]
        rows: list[tuple[int, list[int]]] = []
        for block in range(len(transfer.hashes)):
            pages = [page for group, each in widths.items() for page in transfer.tables[group][block * each : (block + 1) * each]]
            rows += [(layout, pages) for layout in layouts]
        return rows


def _placed(run: Run, view: torch.Tensor, start: int) -> tuple[int, int, int, int, int]:
    """Describe a run for the copier. ``start``: where its group begins among the pages of a block."""
    return view.data_ptr(), run.layer.page_bytes, view.stride(0) * view.itemsize, start + run.pages.start, len(run.pages)


def _are_small_and_equal(runs: list[Run], views: Mapping[Layer, torch.Tensor]) -> bool:
    if len({(run.layer.group, run.size) for run in runs}) != 1:
        return False
    page_bytes, addresses = runs[0].layer.page_bytes, [views[run.layer].data_ptr() for run in runs]
    is_one_piece = len(runs[0].pages) == 1 and all(b - a == page_bytes for a, b in pairwise(addresses))
    return page_bytes * (len(runs) if is_one_piece else 1) < PIECE_BYTES_MIN
