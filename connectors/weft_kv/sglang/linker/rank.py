"""Copies one rank's part of pages between its device and the node.

Loads and write-backs run in the scheduler's thread: SGLang could not recompute a load that fails later, and reuses evicted
pages at once. Saves and comparisons run beside it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cached_property
from typing import NamedTuple

import torch

from weft_kv._native import PageCopier, Permit
from weft_kv.deviation import deviation, tolerance
from weft_kv.finite import layouts_of
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.linker.orders import Scope
from weft_kv.sglang.linker.pool import DevicePool
from weft_kv.sglang.pools import KV
from weft_kv.sglang.session import Session
from weft_kv.verification import worst
from weft_kv.withholding import ComparedBlocks


class Saved(NamedTuple):
    """The result of a save."""

    is_done: bool
    seconds: float = 0.0
    stored_bytes: int = 0


class Rank:
    """One rank's copies. Safe from any thread. The device must have finished with the pages."""

    def __init__(self, session: Session, engine: Engine, pool: DevicePool) -> None:
        self.pool = pool
        self._session = session
        self._tolerance = tolerance(pool.dtype, quantised=engine.is_quantised, four_bits=engine.has_four_bits)
        self._numbers = layouts_of([[(0, pool.page_bytes, pool.dtype)]])
        self._writes = session.is_first or not session.shapes[KV].is_replicated

    @cached_property
    def _copier(self) -> PageCopier:
        buffers = self.pool.buffers
        runs = [(one.data_ptr(), one.shape[1], one.stride(0), 0, 1) for one in buffers]
        return PageCopier(
            None if buffers[0].is_cpu else buffers[0].device.index,
            [runs],
            pages=min(map(len, buffers)),
            slot_bytes=self.pool.page_bytes,
            pinned_bytes=self._session.settings.pinned_bytes,
        )

    def load(self, scope: Scope, names: list[str], pages: list[int]) -> bool:
        """Load pages that the first rank has pinned. Returns whether all have arrived."""
        if not self._is_current(scope):
            return False
        blocks, deadline = self._session.pages[KV], self._session.settings.deadline
        lookup = blocks.client.of(scope.owner).lookup(blocks.hashes(names, scope.revision), deadline)
        try:
            is_whole = lookup.wait(deadline) and len(lookup) == len(names)
            return is_whole and self._copier.load(lookup, 0, _rows(pages), after=0) == len(names)
        finally:
            lookup.release()

    def may_save(self, scope: Scope) -> bool:
        """Whether the pages that the engine computes now may be stored in this scope."""
        return self._session.may_store(scope.revision)

    def save(self, scope: Scope, names: list[str], pages: list[int], *, is_write_back: bool = False) -> Saved:
        """Store those of some pages that the node lacks."""
        blocks = self._session.pages.get(KV)
        if blocks is None or not self._writes or not names:
            return Saved(is_done=blocks is not None)
        client = blocks.client.writing_back() if is_write_back else blocks.client
        client = client.of(scope.owner).with_numbers(self._numbers)
        begun = time.monotonic()
        done = self._copier.store(client, blocks.hashes(names, scope.revision), _rows(pages), Permit(), after=0)
        stored_bytes = 0 if done.refused else done.stored * self.pool.page_bytes
        return Saved(not done.refused, time.monotonic() - begun, stored_bytes)

    def comparison(self, scope: Scope, names: tuple[str, ...], pages: list[int]) -> Callable[[], None]:
        """Read computed pages, and return the job that compares them with the stored ones."""
        computed = self.pool.read(pages)
        access = self._session.access(wait=False)

        def compare() -> None:
            if access is None or access.revision != scope.revision:
                return
            blocks, compared = self._session.pages[KV], ComparedBlocks()
            for at, (name, block) in enumerate(zip(names, blocks.hashes(list(names), scope.revision), strict=True)):
                if (stored := blocks.read(name, scope.revision)) is None:
                    break
                compared.add(block, at, self._deviation([one[at] for one in computed], stored))
            compared.record(access.comparison.verifier, counts_matches=self._session.is_first)

        return compare

    def _is_current(self, scope: Scope) -> bool:
        access = self._session.access()
        return access is not None and access.revision == scope.revision

    def _deviation(self, computed: list[torch.Tensor], stored: torch.Tensor) -> tuple[float, float]:
        pairs = zip(computed, stored.split([len(piece) for piece in computed]), strict=True)
        return worst([(deviation(ours[None], theirs[None], self.pool.dtype), self._tolerance) for ours, theirs in pairs])


def _rows(pages: list[int]) -> list[tuple[int, list[int]]]:
    return [(0, [page]) for page in pages]
