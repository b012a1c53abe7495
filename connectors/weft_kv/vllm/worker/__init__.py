"""The worker's half, one for each rank: copies between the engine's KV cache and the node's memory.

Blocks are copied directly (``device``), or through rows of bytes (``pages``). Loads and saves have a thread each, beside the
engine's steps. The scheduler keeps the pages of an order until all ranks have ended it.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

import torch

from weft_kv._native import BlockHasher, Lookup, Permit
from weft_kv.settings import Settings
from weft_kv.tails import slot_hash
from weft_kv.verification import Comparison
from weft_kv.vllm.orders import LoadOrder, Orders, Outcome, SaveOrder, Transfer
from weft_kv.vllm.worker.device import DeviceCopies
from weft_kv.vllm.worker.job_thread import JobThread
from weft_kv.vllm.worker.pages import Pages
from weft_kv.vllm.worker.part import Part
from weft_kv.vllm.worker.rank_orders import RankOrders

logger = logging.getLogger("vllm.weft")

LOOKUP_WAIT: Final = 0.001
"""Seconds that a load waits for blocks that the node is fetching, before the next load has its turn."""

SAVE_AFTER: Final = 0.01
"""Seconds between a step's last layer and the saving of its blocks, so that its tokens are sampled and sent first."""

FAILURES_MAX: Final = 8
"""Loads, or saves, that may raise in a row before weft turns off. A single one may just have lacked memory."""


@dataclass(slots=True)
class _Throughput:
    size: int = 0
    seconds: float = 0.0

    def add(self, size: int, seconds: float) -> None:
        if size:
            self.size += size
            self.seconds += seconds


class WorkerHalf:
    """The part of the connector in a worker of vLLM."""

    def __init__(self, parts: Sequence[Part], settings: Settings, names: BlockHasher | None = None) -> None:
        self._parts = parts
        self._streams = parts[0].pages.streams
        self.orders = RankOrders()
        self.failure: Exception | None = None
        """Why this rank cannot copy."""
        self.counts: Counter[str] = Counter()
        """Pages loaded and failed so far; slots stored, present, refused and dropped."""
        self._copied = {"loads": _Throughput(), "saves": _Throughput()}
        self._names = names
        """Names the parts of blocks that this host has; ``None`` on the scheduler's host, whose names are in the orders."""
        # On its host, the scheduler has had the node fetch what is to be loaded.
        self._lookup_deadline = settings.deadline if names is None else settings.load_deadline
        self._failures: Counter[str] = Counter()
        self._before_step: torch.cuda.Event | None = None
        """After all work that the engine had queued when this step began."""
        self._saver = JobThread("weft-save", self._streams.context, self._fail)
        self._loader = JobThread("weft-load", self._streams.context, self._fail)

    @property
    def is_attached(self) -> bool:
        """Whether the rank can copy to and from the node."""
        return all(part.client.attached for part in self._parts)

    def step_begins(self, orders: Orders) -> None:
        """Remember what the engine has queued before a step: ``load`` is called when that step is queued, too.

        Earlier work may still use the blocks that these loads write. The step itself does not.
        """
        if orders.cancelled:
            self.orders.cancel(orders.cancelled)
        self.save(orders.write_backs)
        self._before_step = self._streams.ready() if orders.loads else None

    def load(self, orders: Iterable[LoadOrder]) -> None:
        """Begin to load. Does not wait."""
        for order in orders:
            if permit := self.orders.open(order.number, is_load=True):
                # All lookups begin before the first is waited for.
                lookups = [self._lookup(order.owner, *piece) for piece in self._pieces(order.transfers)]
                if not self._loader.put(partial(next, self._load(order, permit, lookups, self._before_step), None)):
                    self._end_load(order, lookups, [0] * len(lookups))

    def save(self, orders: list[SaveOrder]) -> None:
        """Begin to save. Does not wait."""
        ready = self._streams.ready() if orders else None
        for order in orders:
            permit = self.orders.open(order.number, is_load=False)
            if permit and not self._saver.put(
                partial(self._save, order, permit, ready), 0 if order.is_write_back else SAVE_AFTER
            ):
                self._drop(order)

    def close(self) -> None:
        """End the threads, and detach."""
        self.orders.stop()
        for thread in (self._loader, self._saver):
            thread.stop()
        for part in self._parts:
            part.client.close()
        for kind, copied in self._copied.items():
            if copied.seconds:
                logger.info("weft: this rank's %s ran at %.3f GB/s", kind, copied.size / copied.seconds / 1e9)

    def _load(self, order: LoadOrder, permit: Permit, lookups: list[Lookup], ready: torch.cuda.Event | None) -> Iterator[bool]:
        """Load batch by batch. Other loads take turns with it, so that none waits for a large one or a slow fetch."""
        done, seconds = [0] * len(lookups), 0.0
        with self._attempt("load"):
            while not permit.revoked and not all(lookup.wait(LOOKUP_WAIT) for lookup in lookups):
                yield True
            for number, ((part, transfer), lookup) in enumerate(zip(self._pieces(order.transfers), lookups, strict=True)):
                batches = self._copies(part, transfer).load(lookup, transfer, ready)
                while True:
                    begun = time.monotonic()
                    with permit:
                        slots = next(batches, 0)
                    seconds += time.monotonic() - begun
                    done[number] += slots
                    if not slots or done[number] == part.slots(transfer):
                        break
                    yield True
        self._end_load(order, lookups, done, seconds)

    def _end_load(self, order: LoadOrder, lookups: list[Lookup], done: list[int], seconds: float = 0.0) -> None:
        """End a load, with so many leading slots of each piece."""
        for lookup in lookups:
            lookup.release()
        pieces, count = self._pieces(order.transfers), len(self._parts)
        arrived = [min(done[at : at + count]) for at in range(0, len(done), count)]
        for transfer, slots in zip(order.transfers, arrived, strict=True):
            missing = len(transfer.pages_from(slots * len(transfer.hashes) // self._parts[0].slots(transfer)))
            self.counts["loaded"] += len(transfer.pages_from(0)) - missing
            self.counts["failed"] += missing
        sizes = (slots * part.pages.plan.slot_bytes for (part, _), slots in zip(pieces, done, strict=True))
        self._copied["loads"].add(sum(sizes), seconds)
        is_done = done == [part.slots(transfer) for part, transfer in pieces]
        self.orders.end(Outcome(order.number, is_done, loaded_blocks=arrived[0] if arrived else 0, seconds=seconds))

    def _save(self, order: SaveOrder, permit: Permit, ready: torch.cuda.Event | None) -> None:
        if permit.revoked:
            self._drop(order)
            return
        outcome = Outcome(order.number)
        with self._attempt("save"):
            self._streams.wait_for(ready)
            self._streams.settle()
            begun = time.monotonic()
            outcome.comparison = Comparison.of_parts(
                [self._compare(order, permit, *piece) for piece in self._pieces(order.compared)]
            )
            # A tail is of no use without the blocks before it.
            outcome.is_done = all(self._store(order, permit, piece, outcome, ready) for piece in self._pieces(order.transfers))
            outcome.seconds = time.monotonic() - begun
        self._copied["saves"].add(outcome.stored_bytes, outcome.seconds)
        self.orders.end(outcome)

    def _drop(self, order: SaveOrder) -> None:
        self.counts["dropped"] += sum(map(self._parts[0].slots, order.transfers))
        self.orders.end(Outcome(order.number))

    def _store(
        self, order: SaveOrder, permit: Permit, piece: tuple[Part, Transfer], outcome: Outcome, ready: torch.cuda.Event | None
    ) -> bool:
        """Store a part of a transfer, and add its bytes to the outcome. Returns whether the node has all of it."""
        part, transfer = piece
        hashes, refused = self._hashes(part, transfer), self.counts["refused"]
        if not part.client.attached:
            self.counts["refused"] += len(hashes)
            return False
        if self._names is not None and transfer.section == 0:
            part.client.extend(self._named(order.before) + hashes, len(order.before))
        client = part.client.writing_back() if order.is_write_back else part.client
        client = part.pages.finite_only(client.of(order.owner), transfer)
        for done in self._copies(part, transfer).store(client, hashes, transfer, ready, permit):
            outcome.stored_bytes += done.stored * part.pages.plan.slot_bytes
            self.counts["stored"] += done.stored
            self.counts["present"] += done.present
            self.counts["refused"] += done.refused
        return self.counts["refused"] == refused

    def _compare(self, order: SaveOrder, permit: Permit, part: Part, transfer: Transfer) -> Comparison | None:
        lookup = self._lookup(order.owner, part, transfer)
        try:
            lookup.wait(self._lookup_deadline)
            return part.comparator.compare(lookup, transfer, permit)
        finally:
            lookup.release()

    @contextmanager
    def _attempt(self, kind: str) -> Iterator[None]:
        """A load or a save that raises is a miss."""
        try:
            yield
            self._failures[kind] = 0
        except CancelledError:
            pass
        except Exception as error:
            logger.exception("weft: a %s failed", kind)
            # What it has queued on the device must not outlast its order.
            self._streams.settle()
            self._failures[kind] += 1
            if self._failures[kind] >= FAILURES_MAX:
                self._fail(error)

    def _fail(self, error: Exception) -> None:
        self.failure = error

    def _pieces(self, transfers: list[Transfer]) -> list[tuple[Part, Transfer]]:
        return [(part, transfer) for transfer in transfers for part in self._parts]

    def _copies(self, part: Part, transfer: Transfer) -> Pages | DeviceCopies:
        return part.direct if part.direct is not None and transfer.section in part.direct.sections else part.pages

    def _lookup(self, owner: bytes, part: Part, transfer: Transfer) -> Lookup:
        return part.client.of(owner).lookup(self._hashes(part, transfer), self._lookup_deadline)

    def _hashes(self, part: Part, transfer: Transfer) -> list[bytes]:
        """Return the hashes of this rank's slots of a transfer."""
        slots = part.pages.plan.slots[transfer.section]
        return self._named([block if slot is None else slot_hash(block, slot) for block in transfer.hashes for slot in slots])

    def _named(self, hashes: list[bytes]) -> list[bytes]:
        return hashes if self._names is None else self._names.named(hashes)
