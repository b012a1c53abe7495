"""Gives the connector's real copies the time that they would take on a GPU.

An event is the time at which all work before it ends. A copy runs as soon as its event allows, so one that lacks a wait meets old
bytes, every time.
"""

import threading
from collections import Counter
from types import SimpleNamespace

from weft_kv._native import PageCopier
from weft_kv.vllm.worker.streams import Streams

from device import PAGE_TOKENS, Device

BATCH_BLOCKS = 16
"""A cancelled save ends after such a batch."""


def wait_for(event: float | None) -> None:
    threading.current_thread().sleep_until(event or 0)


class LateStreams(Streams):
    def __init__(self, device: Device, *args) -> None:
        super().__init__(*args)
        self._device = device

    def ready(self) -> float:
        return self._device.idle_at

    def wait_for(self, event: float | None) -> None:
        wait_for(event)

    def settle(self) -> None:
        """A copying thread has nothing queued: it has waited itself."""


class LateCopier:
    def __init__(self, device: Device, *args, **kwargs) -> None:
        self._device = device
        self._native = PageCopier(*args, **kwargs)

    def load(self, lookup, first, rows, *, after):
        wait_for(after)
        copied = self._native.load(lookup, first, rows, after=0)
        self._spend("loaded", copied, self._device.host.load_speed)
        return copied

    def store(self, client, hashes, rows, permit, *, after):
        with permit:
            wait_for(after)
        total, end = Counter(stored=0, present=0), 0
        while total.total() == end < len(hashes) and not permit.revoked:
            first, end = end, min(len(hashes), end + BATCH_BLOCKS)
            done = self._native.store(client, hashes[first:end], rows[first:end], permit, after=0)
            total.update(stored=done.stored, present=done.present)
            if first and end == len(hashes) and not done.refused:
                # Copies nothing, but leaves the blocks in the order of eviction that one call would.
                self._native.store(client, hashes, rows, permit, after=0)
            self._spend("saved", done.stored, self._device.host.save_speed)
        return SimpleNamespace(**total, refused=len(hashes) - total.total())

    def _spend(self, kind: str, blocks: int, speed: float) -> None:
        device = self._device
        device.counts[kind] += blocks * PAGE_TOKENS
        wait_for(device.clock.now + blocks * PAGE_TOKENS * device.host.token_bytes / speed)
