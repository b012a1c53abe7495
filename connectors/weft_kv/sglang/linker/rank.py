"""Copies one rank's part of pages between its device and the node.

Loads and write-backs run in the scheduler's thread: SGLang could not recompute a load that fails later, and reuses evicted
pages at once. Saves and comparisons run beside it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cached_property, partial
from typing import NamedTuple

import torch

from weft_kv.deviation import deviation, tolerance
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.linker.copier import Copier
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

    def __init__(self, session: Session, engine: Engine, pools: dict[str, DevicePool]) -> None:
        self.pools = pools
        self._session = session
        self._slot_bytes = pools[KV].page_bytes
        self._tolerance = partial(tolerance, quantised=engine.is_quantised, four_bits=engine.has_four_bits)

    @cached_property
    def _copiers(self) -> dict[str, Copier]:
        return {name: Copier(pool, self._slot_bytes, self._session.settings.pinned_bytes) for name, pool in self.pools.items()}

    def load(self, scope: Scope, pool: str, names: list[str], pages: list[int]) -> bool:
        """Load pages that the first rank has pinned. Returns whether all have arrived."""
        if not self._is_current(scope):
            return False
        stored, deadline = self._session.pages[pool], self._session.settings.deadline
        lookup = stored.client.of(scope.owner).lookup(stored.hashes(names, scope.revision), deadline)
        try:
            return lookup.wait(deadline) and self._copiers[pool].load(lookup, pages)
        finally:
            lookup.release()

    def may_save(self, scope: Scope) -> bool:
        """Whether the pages that the engine computes now may be stored in this scope."""
        return self._session.may_store(scope.revision)

    def save(self, scope: Scope, pool: str, names: list[str], pages: list[int], *, is_write_back: bool = False) -> Saved:
        """Store those of some pages that the node lacks."""
        stored, rank = self._session.pages.get(pool), self._session.rank
        if stored is None or self._session.groups[pool].writers[rank] != rank or not names:
            return Saved(is_done=stored is not None)
        client = stored.client.writing_back() if is_write_back else stored.client
        begun = time.monotonic()
        done = self._copiers[pool].store(client.of(scope.owner), stored.hashes(names, scope.revision), pages)
        return Saved(not done.refused, time.monotonic() - begun, 0 if done.refused else done.stored * self._slot_bytes)

    def comparison(self, scope: Scope, names: tuple[str, ...], pages: list[int]) -> Callable[[], None]:
        """Read computed pages, and return the job that compares them with the stored ones."""
        computed = self.pools[KV].read(pages)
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
        pieces = zip(computed, stored.split([len(piece) for piece in computed]), self.pools[KV].buffers, strict=True)
        return worst([(deviation(ours[None], theirs[None], of.dtype), self._tolerance(of.dtype)) for ours, theirs, of in pieces])
