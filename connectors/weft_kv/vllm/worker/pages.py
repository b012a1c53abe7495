"""Copies between the engine's KV cache and rows of bytes, with torch. A row is a rank's part of a slot (``plan``).

A layer's cache is a logical ``[page, head, token, content]`` view, whose strides depend on the device. A row has the logical
order, whatever the strides. A batch of blocks takes one operation for each layer, or one for all (``alike_pages``).
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import cached_property
from typing import TYPE_CHECKING

import torch

from weft_kv import staging
from weft_kv.vllm.worker.alike_pages import AlikePages
from weft_kv.vllm.worker.device import DeviceCopies
from weft_kv.vllm.worker.rows import rows
from weft_kv.vllm.worker.streams import Streams

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from weft_kv._native import Client, Lookup, Permit, Stored
    from weft_kv.settings import Settings
    from weft_kv.vllm.internals.layers import Layer
    from weft_kv.vllm.orders import Transfer
    from weft_kv.vllm.plan import RankPlan, Run
    from weft_kv.vllm.worker.numbers import SlotNumbers
    from weft_kv.vllm.worker.rows import DeviceRows, Rows


class Pages:
    """The caches of all layers, and rows for loads and for saves. One thread uses each.

    The slots of a transfer are in the order of its blocks, and for each block in the order of the plan.
    """

    def __init__(
        self,
        views: Mapping[Layer, torch.Tensor],
        plan: RankPlan,
        settings: Settings,
        numbers: SlotNumbers | None = None,
        beside: Pages | None = None,
    ) -> None:
        """``beside``: the rank's other part, whose streams and buffers the same threads use."""
        # torch cannot index the types of eight bits that are floats.
        self._views = {layer: view.view(torch.uint8) if view.itemsize == 1 else view for layer, view in views.items()}
        self._alike = AlikePages.of(self._views, plan)
        self.plan = plan
        self._numbers = numbers
        self.streams: Streams = beside.streams if beside else Streams(next(iter(views.values())).device)
        self.staging: torch.Tensor | None = beside.staging if beside else staging.take(self.streams.device)
        self._settings = settings
        self._count = max(1, settings.staging_bytes // plan.slot_bytes)
        """Number of rows."""

    @cached_property
    def _incoming(self) -> Rows | DeviceRows:
        return self._rows(0)

    @cached_property
    def _outgoing(self) -> Rows | DeviceRows:
        return self._rows(1)

    def device_copies(self) -> DeviceCopies | None:
        """Return copies without these rows, for the sections for which the device and the cache's layout allow it."""
        settings = self._settings
        return DeviceCopies.of(self._views, self.plan, self.streams, settings.pinned_bytes) if settings.device_copies else None

    def finite_only(self, client: Client, transfer: Transfer, first: int = 0) -> Client:
        """Return a client that stores no NaN or infinity, for a transfer's slots from this one on."""
        return client if self._numbers is None else self._numbers.client(client, transfer.section, first)

    def store(
        self,
        client: Client,
        hashes: list[bytes],
        transfer: Transfer,
        ready: torch.cuda.Event | None,
        permit: Permit | None = None,
    ) -> Iterator[Stored]:
        """Store a transfer's slots under these hashes, after ``ready``, batch by batch."""
        self.streams.wait_for(ready)
        for begin in range(0, len(hashes), self._count):
            batch = hashes[begin : begin + self._count]
            with permit or nullcontext():
                self._gather(self._outgoing.bytes[: len(batch)], transfer, begin)
                self.streams.settle()
            done = self._outgoing.store(self.finite_only(client, transfer, begin), batch)
            yield done
            if done.refused:
                # No lookup gets past a missing block.
                return

    def load(self, lookup: Lookup, transfer: Transfer, ready: torch.cuda.Event | None) -> Iterator[int]:
        """Load a lookup into a transfer's pages, after ``ready``, batch by batch; yields the number of slots in each."""
        self.streams.wait_for(ready)
        wanted = len(transfer.hashes) * len(self.plan.slots[transfer.section])
        for begin in range(0, wanted, self._count):
            count = min(self._count, wanted - begin)
            copied = self._incoming.load(lookup, begin, count)
            self._scatter(self._incoming.bytes[:copied], transfer, begin)
            self.streams.settle()
            yield copied
            if copied < count:
                return

    def _gather(self, batch: torch.Tensor, transfer: Transfer, begin: int) -> None:
        if alike := self._alike_for(batch, transfer):
            alike.gather(batch, transfer, begin)
            return
        for view, numbers, part in self._parts(batch, transfer, begin):
            part.copy_(view.index_select(0, numbers.pages).view(torch.uint8).reshape(part.shape))

    def _scatter(self, batch: torch.Tensor, transfer: Transfer, begin: int) -> None:
        if alike := self._alike_for(batch, transfer):
            alike.scatter(batch, transfer, begin)
            return
        for view, numbers, part in self._parts(batch, transfer, begin):
            pages = part.reshape(-1, view[0].nbytes)[numbers.present].to(view.device)
            view.index_copy_(0, numbers.pages, pages.view(view.dtype).view(len(pages), *view.shape[1:]))

    def _alike_for(self, batch: torch.Tensor, transfer: Transfer) -> AlikePages | None:
        return self._alike if transfer.section == 0 and batch.device == self.streams.device else None

    def _parts(
        self, batch: torch.Tensor, transfer: Transfer, begin: int
    ) -> Iterator[tuple[torch.Tensor, _Numbers, torch.Tensor]]:
        """Yield each layer's cache, with its pages and their bytes in these rows, the first of which is slot ``begin``."""
        slots = list(self.plan.slots[transfer.section].values())
        for row in range(min(len(slots), len(batch))):
            block, kind = divmod(begin + row, len(slots))
            alike = batch[row :: len(slots)]
            numbers: dict[tuple[int, range], _Numbers] = {}
            offset = 0
            for run in slots[kind]:
                if (key := (run.layer.group, run.pages)) not in numbers:
                    numbers[key] = _Numbers(transfer, run, range(block, block + len(alike)), self.streams.device)
                if len(numbers[key].pages):
                    yield self._views[run.layer], numbers[key], alike[:, offset : offset + run.size]
                offset += run.size
            # Else the rest of a slot would have the bytes of an earlier one, perhaps another tenant's.
            alike[:, offset:].zero_()

    def _rows(self, buffer: int) -> Rows | DeviceRows:
        memory = None if self.staging is None else self.staging[buffer]
        return rows(self.streams, memory, self._count, self.plan.slot_bytes, self._settings)


class _Numbers:
    """The pages of a run in some blocks, on the device."""

    def __init__(self, transfer: Transfer, run: Run, blocks: range, device: torch.device) -> None:
        pages = transfer.pages(run, blocks)
        first = next((at for at, page in enumerate(pages) if page), len(pages))
        self.present = slice(first, first + len(pages) - pages.count(0))
        """Pages before these are in the engine already, or behind a window. Those after them are beyond an inner end."""
        if not all(pages[self.present]):
            message = f"layer {run.layer.name} lacks pages between others"
            raise ValueError(message)
        self.pages = torch.tensor(pages[self.present], dtype=torch.int64).to(device, non_blocking=True)
