"""The worker's half, one for each rank: copies between the engine's KV cache and the node's memory.

Blocks are copied directly (``device``), or through rows of bytes (``pages``). Loads and saves have a thread each, beside the
engine's steps. The scheduler keeps the pages of an order until all ranks have ended it.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

import torch

from weft_kv._native import BlockHasher, Client, Lookup, Permit
from weft_kv.settings import Settings
from weft_kv.tails import slot_hash
from weft_kv.verification import Comparison
from weft_kv.vllm.orders import LoadOrder, Orders, Outcome, SaveOrder, Transfer
from weft_kv.vllm.worker.comparison import Comparator
from weft_kv.vllm.worker.device import DeviceCopies
from weft_kv.vllm.worker.job_thread import JobThread
from weft_kv.vllm.worker.pages import Pages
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

    def __init__(
        self, client: Client, pages: Pages, comparator: Comparator, settings: Settings, names: BlockHasher | None = None
    ) -> None:
        self.client = client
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
        self._pages = pages
        self._direct = pages.device_copies()
        self._comparator = comparator
        self._failures: Counter[str] = Counter()
        self._before_step: torch.cuda.Event | None = None
        """After all work that the engine had queued when this step began."""
        self._saver = JobThread("weft-save", pages.streams.context, self._fail)
        self._loader = JobThread("weft-load", pages.streams.context, self._fail)

    def step_begins(self, orders: Orders) -> None:
        """Remember what the engine has queued before a step: ``load`` is called when that step is queued, too.

        Earlier work may still use the blocks that these loads write. The step itself does not.
        """
        if orders.cancelled:
            self.orders.cancel(orders.cancelled)
        self.save(orders.write_backs)
        self._before_step = self._pages.streams.ready() if orders.loads else None

    def load(self, orders: Iterable[LoadOrder]) -> None:
        """Begin to load. Does not wait."""
        for order in orders:
            if permit := self.orders.open(order.number, is_load=True):
                # All lookups begin before the first is waited for.
                lookups = [self._lookup(order.owner, transfer) for transfer in order.transfers]
                if not self._loader.put(partial(next, self._load(order, permit, lookups, self._before_step), None)):
                    self._end_load(order, lookups, [0] * len(lookups))

    def save(self, orders: list[SaveOrder]) -> None:
        """Begin to save. Does not wait."""
        ready = self._pages.streams.ready() if orders else None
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
        self.client.close()
        for kind, copied in self._copied.items():
            if copied.seconds:
                logger.info("weft: this rank's %s ran at %.3f GB/s", kind, copied.size / copied.seconds / 1e9)

    def _load(self, order: LoadOrder, permit: Permit, lookups: list[Lookup], ready: torch.cuda.Event | None) -> Iterator[bool]:
        """Load batch by batch. Other loads take turns with it, so that none waits for a large one or a slow fetch."""
        done, seconds = [0] * len(lookups), 0.0
        with self._attempt("load"):
            while not permit.revoked and not all(lookup.wait(LOOKUP_WAIT) for lookup in lookups):
                yield True
            for number, (transfer, lookup) in enumerate(zip(order.transfers, lookups, strict=True)):
                batches = self._copies(transfer).load(lookup, transfer, ready)
                while True:
                    begun = time.monotonic()
                    with permit:
                        slots = next(batches, 0)
                    seconds += time.monotonic() - begun
                    done[number] += slots
                    if not slots or done[number] == self._slots(transfer):
                        break
                    yield True
        self._end_load(order, lookups, done, seconds)

    def _end_load(self, order: LoadOrder, lookups: list[Lookup], done: list[int], seconds: float = 0.0) -> None:
        """End a load, with so many leading slots of each transfer."""
        for lookup in lookups:
            lookup.release()
        for transfer, slots in zip(order.transfers, done, strict=True):
            missing = len(transfer.pages_from(slots * len(transfer.hashes) // self._slots(transfer)))
            self.counts["loaded"] += len(transfer.pages_from(0)) - missing
            self.counts["failed"] += missing
        self._copied["loads"].add(sum(done) * self._pages.plan.slot_bytes, seconds)
        is_done = done == list(map(self._slots, order.transfers))
        self.orders.end(Outcome(order.number, is_done, loaded_blocks=done[0] if done else 0, seconds=seconds))

    def _save(self, order: SaveOrder, permit: Permit, ready: torch.cuda.Event | None) -> None:
        if permit.revoked:
            self._drop(order)
            return
        outcome, stored = Outcome(order.number), self.counts["stored"]
        with self._attempt("save"):
            self._pages.streams.wait_for(ready)
            self._pages.streams.settle()
            begun = time.monotonic()
            for transfer in order.compared:
                outcome.comparison = self._compare(order, permit, transfer)
            # A tail is of no use without the blocks before it.
            outcome.is_done = all(self._store(order, permit, transfer, ready) for transfer in order.transfers)
            outcome.seconds = time.monotonic() - begun
            outcome.stored_bytes = (self.counts["stored"] - stored) * self._pages.plan.slot_bytes
        self._copied["saves"].add(outcome.stored_bytes, outcome.seconds)
        self.orders.end(outcome)

    def _drop(self, order: SaveOrder) -> None:
        self.counts["dropped"] += sum(map(self._slots, order.transfers))
        self.orders.end(Outcome(order.number))

    def _store(self, order: SaveOrder, permit: Permit, transfer: Transfer, ready: torch.cuda.Event | None) -> bool:
        """Store a transfer. Returns whether the node has all of it."""
        hashes, refused = self._hashes(transfer), self.counts["refused"]
        if not self.client.attached:
            self.counts["refused"] += len(hashes)
            return False
        if self._names is not None and transfer.section == 0:
            self.client.extend(self._named(order.before) + hashes, len(order.before))
        client = self.client.writing_back() if order.is_write_back else self.client
        client = self._pages.finite_only(client.of(order.owner), transfer)
        for done in self._copies(transfer).store(client, hashes, transfer, ready, permit):
            self.counts["stored"] += done.stored
            self.counts["present"] += done.present
            self.counts["refused"] += done.refused
        return self.counts["refused"] == refused

    def _compare(self, order: SaveOrder, permit: Permit, transfer: Transfer) -> Comparison | None:
        lookup = self._lookup(order.owner, transfer)
        try:
            lookup.wait(self._lookup_deadline)
            return self._comparator.compare(lookup, transfer, permit)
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
            self._pages.streams.settle()
            self._failures[kind] += 1
            if self._failures[kind] >= FAILURES_MAX:
                self._fail(error)

    def _fail(self, error: Exception) -> None:
        self.failure = error

    def _copies(self, transfer: Transfer) -> Pages | DeviceCopies:
        return self._direct if self._direct is not None and transfer.section in self._direct.sections else self._pages

    def _lookup(self, owner: bytes, transfer: Transfer) -> Lookup:
        return self.client.of(owner).lookup(self._hashes(transfer), self._lookup_deadline)

    def _slots(self, transfer: Transfer) -> int:
        return len(transfer.hashes) * len(self._pages.plan.slots[transfer.section])

    def _hashes(self, transfer: Transfer) -> list[bytes]:
        """Return the hashes of this rank's slots of a transfer."""
        slots = self._pages.plan.slots[transfer.section]
        return self._named([block if slot is None else slot_hash(block, slot) for block in transfer.hashes for slot in slots])

    def _named(self, hashes: list[bytes]) -> list[bytes]:
        return hashes if self._names is None else self._names.named(hashes)
