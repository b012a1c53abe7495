"""The worker's half, one for each rank: copies between the engine's KV cache and the node's memory.

Blocks are copied directly (``device``), or through rows of bytes (``pages``). Loads and saves have a thread each,
beside the engine's steps. The scheduler keeps the blocks of an order until all ranks have finished it, so that they do not change
while they are saved.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter, deque
from functools import partial
from typing import TYPE_CHECKING, Any

from weft_kv.tails import slot_hash
from weft_kv.vllm.orders import Done

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from contextlib import AbstractContextManager

    import torch

    from weft_kv._native import BlockHasher, Client, Lookup
    from weft_kv.settings import Settings
    from weft_kv.vllm.comparison import Comparator
    from weft_kv.vllm.device import DeviceCopies
    from weft_kv.vllm.orders import LoadOrder, SaveOrder, Transfer
    from weft_kv.vllm.pages import Pages

logger = logging.getLogger("vllm.weft")

JOBS_MAX = 256
"""Maximum number of waiting loads, and of waiting saves. Further ones are dropped: the engine computes a dropped load."""

LOOKUP_WAIT = 0.001
"""Seconds that a load waits for blocks that the node is fetching, before the next load has its turn."""

SAVE_AFTER = 0.01
"""Seconds between a step's last layer and the saving of its blocks, so that its tokens are sampled and sent first."""

IDLE_WAIT = 0.005
"""Seconds that a step with nothing to compute waits for a load. The request then continues one step earlier, and the engine's
loop does not compete with the copy for the CPU."""

STOP_SECONDS = 5.0
"""Seconds to wait for a thread's last job when the engine ends."""


class WorkerHalf:
    """The part of the connector in a worker of vLLM."""

    def __init__(
        self, client: Client, pages: Pages, comparator: Comparator, settings: Settings, names: BlockHasher | None = None
    ) -> None:
        self.client = client
        self._names = names
        """Names the parts of blocks that this host has; ``None`` on the scheduler's host, whose names are in the orders."""
        # On its host, the scheduler has had the node fetch what is to be loaded.
        self._lookup_deadline = settings.deadline if names is None else settings.load_deadline
        self._pages = pages
        self._direct = pages.device_copies()
        self._comparator = comparator
        self._lock = threading.Lock()
        self._ended = threading.Condition(self._lock)
        """Notified when a load has ended."""
        self._loading = 0
        self._done = Done()
        self._received: set[str] = set()
        self._failed: set[str] = set()
        self._missing: set[int] = set()
        self._before_step: torch.cuda.Event | None = None
        """After all work that the engine had queued when this step began."""
        self._saver = _Thread("weft-save", pages.streams.context)
        self._loader = _Thread("weft-load", pages.streams.context)
        self.counts: Counter[str] = Counter()
        """Pages loaded and failed so far; slots stored, present, refused and dropped."""

    def step_begins(self, loads: list[LoadOrder]) -> None:
        """Remember what the engine has queued before a step: ``load`` is called when that step is queued, too.

        Earlier work may still use the blocks that these loads write. The step itself does not.
        """
        self._before_step = self._pages.streams.ready() if loads else None

    def load(self, orders: Iterable[LoadOrder]) -> None:
        """Begin to load. Does not wait."""
        for order in orders:
            # All lookups begin before the first is waited for.
            lookups = [self._lookup(order.owner, transfer) for transfer in order.transfers]
            with self._lock:
                self._loading += 1
            if not self._loader.put(partial(next, self._load(order, lookups, self._before_step), None)):
                self._release(order)
                self._end_load(order, lookups, [0] * len(lookups))

    def save(self, orders: list[SaveOrder]) -> None:
        """Begin to save. Does not wait."""
        ready = self._pages.streams.ready() if orders else None
        for order in orders:
            if not self._saver.put(partial(self._save, order, ready), SAVE_AFTER):
                self.counts["dropped"] += sum(map(self._slots, order.transfers))
                self._release(order)

    def done(self) -> Done | None:
        """Take the finished orders."""
        with self._lock:
            if not self._done.orders:
                return None
            done, self._done = self._done, Done()
        return done

    def received(self, *, idle: bool) -> tuple[set[str], set[str]]:
        """Take the requests whose load has ended, and those of them whose load has failed.

        ``idle``: the engine has nothing to compute, so this may wait for a load.
        """
        with self._lock:
            if idle and self._loading and not self._received:
                self._ended.wait(IDLE_WAIT)
            received, self._received = self._received, set()
            failed, self._failed = self._failed, set()
        return received, failed

    def missing(self) -> set[int]:
        """Take the engine's blocks that are missing after loads of which it can use the front."""
        with self._lock:
            missing, self._missing = self._missing, set()
        return missing

    def settle(self) -> None:
        """Wait for all copies, before the engine takes back the memory of its KV cache. Each has a deadline."""
        for thread in (self._loader, self._saver):
            thread.settle()

    def close(self) -> None:
        """End the threads, and detach."""
        for thread in (self._loader, self._saver):
            thread.stop()
        self.client.close()

    def _load(self, order: LoadOrder, lookups: list[Lookup], ready: torch.cuda.Event | None) -> Iterator[bool]:
        """Load batch by batch. Other loads take turns with it, so that none waits for a large one or a slow fetch."""
        done, until = [0] * len(lookups), time.monotonic() + self._lookup_deadline
        try:
            while not all(lookup.wait(LOOKUP_WAIT) for lookup in lookups) and time.monotonic() < until:
                yield True
            # This rank has pinned the blocks too, so the scheduler need not.
            self._release(order)
            for number, (transfer, lookup) in enumerate(zip(order.transfers, lookups, strict=True)):
                for slots in self._copies(transfer).load(lookup, transfer, ready):
                    done[number] += slots
                    if done[number] < self._slots(transfer):
                        yield True
        except Exception:
            logger.exception("weft: a load failed, so the blocks are computed")
        finally:
            self._end_load(order, lookups, done)

    def _end_load(self, order: LoadOrder, lookups: list[Lookup], done: list[int]) -> None:
        """End a load, with so many leading slots of each transfer. The engine computes from the first missing page on."""
        for lookup in lookups:
            lookup.release()
        missing: list[int] = []
        for transfer, slots in zip(order.transfers, done, strict=True):
            missing += transfer.pages_from(slots * len(transfer.hashes) // self._slots(transfer))
        with self._lock:
            self.counts["loaded"] += sum(len(transfer.pages_from(0)) for transfer in order.transfers) - len(missing)
            self.counts["failed"] += len(missing)
            if order.is_divisible:
                self._missing.update(missing)
            elif missing or not order.transfers:
                self._failed.add(order.request_id)
            self._received.add(order.request_id)
            self._loading -= 1
            self._ended.notify_all()

    def _save(self, order: SaveOrder, ready: torch.cuda.Event | None) -> None:
        try:
            for transfer in order.compared:
                self._compare(order, transfer, ready)
            for transfer in order.transfers:
                if not self._store(order, transfer, ready):
                    # A tail is of no use without the blocks before it.
                    break
        except Exception:
            logger.exception("weft: a save failed, so the blocks are not stored")
        finally:
            self._release(order)

    def _store(self, order: SaveOrder, transfer: Transfer, ready: torch.cuda.Event | None) -> bool:
        """Store a transfer. Returns whether the node has all of it."""
        hashes, refused = self._hashes(transfer), self.counts["refused"]
        if not self.client.attached:
            self.counts["refused"] += len(hashes)
            return False
        if self._names is not None and transfer.section == 0:
            self.client.extend(self._named(order.before) + hashes, len(order.before))
        for done in self._copies(transfer).store(self.client.of(order.owner), hashes, transfer, ready):
            self.counts["stored"] += done.stored
            self.counts["present"] += done.present
            self.counts["refused"] += done.refused
        return self.counts["refused"] == refused

    def _compare(self, order: SaveOrder, transfer: Transfer, ready: torch.cuda.Event | None) -> None:
        lookup = self._lookup(order.owner, transfer)
        try:
            lookup.wait(self._lookup_deadline)
            self._pages.streams.wait_for(ready)
            if comparison := self._comparator.compare(lookup, transfer):
                with self._lock:
                    self._done.comparisons.append((order.number, comparison))
        finally:
            lookup.release()

    def _copies(self, transfer: Transfer) -> Pages | DeviceCopies:
        return self._direct if self._direct is not None and transfer.section == 0 else self._pages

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

    def _release(self, order: LoadOrder | SaveOrder) -> None:
        """Tell the scheduler that it need not keep the order's blocks for this rank."""
        with self._lock:
            self._done.orders[order.number] += 1


class _Thread:
    """A thread that runs jobs in order. A job that returns ``True`` is appended again."""

    def __init__(self, name: str, context: Callable[[], AbstractContextManager[Any]]) -> None:
        self._jobs: deque[tuple[Callable[[], bool | None], float]] = deque()
        self._runs = False
        self._stopped = False
        self._changed = threading.Condition()
        self._context = context
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def put(self, job: Callable[[], bool | None], after: float = 0.0) -> bool:
        """Append a job, to run in ``after`` seconds at the earliest; ``False`` if the queue is full."""
        with self._changed:
            if self._stopped or len(self._jobs) >= JOBS_MAX:
                return False
            self._jobs.append((job, time.monotonic() + after))
            self._changed.notify_all()
            return True

    def settle(self) -> None:
        """Wait until there is no job."""
        with self._changed:
            self._changed.wait_for(lambda: self._stopped or not (self._jobs or self._runs))

    def stop(self) -> None:
        """Drop the jobs that wait, and end the thread."""
        with self._changed:
            self._stopped = True
            self._jobs.clear()
            self._changed.notify_all()
        self._thread.join(STOP_SECONDS)

    def _run(self) -> None:
        with self._context():
            while True:
                with self._changed:
                    self._changed.wait_for(lambda: self._jobs or self._stopped)
                    if self._stopped:
                        return
                    delay = self._jobs[0][1] - time.monotonic()
                    if delay > 0:
                        self._changed.wait(delay)
                        continue
                    job, _ = self._jobs.popleft()
                    self._runs = True
                again = job()
                with self._changed:
                    self._runs = False
                    if again:
                        self._jobs.append((job, 0.0))
                    self._changed.notify_all()
