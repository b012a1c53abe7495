"""Finds, loads and stores the pages of all pools of a rank. SGLang's storage threads call this, and every wait has a deadline."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial

import torch
from sglang.srt.mem_cache.hicache_storage import PoolHitPolicy, PoolTransfer, PoolTransferResult

from weft_kv.misses import Misses
from weft_kv.sglang.longest_prefix import find_end
from weft_kv.sglang.pages import Pages, Sources
from weft_kv.sglang.pools import KV
from weft_kv.sglang.prefills import Prefills
from weft_kv.sglang.session import Access, Session


class Cache:
    """The pages of one rank."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.prefills = Prefills(session.shapes[KV].page_size)
        self._misses = Misses(session.shapes[KV].page_size)
        self._last_loads: dict[Pages, tuple[list[str], torch.Tensor, int]] = {}
        """SGLang asks for the other pools of a group right after their source, with which they have been loaded."""

    def find(self, keys: list[str], transfers: Sequence[PoolTransfer]) -> PoolTransferResult:
        """Return the pages of the longest usable prefix, and how many each pool has."""
        access = self.session.access() if self.session.weights.is_current else None
        if access is None:
            return PoolTransferResult.empty()
        block = self.session.pages[KV]
        begun = time.monotonic()
        sources = self._sources(access, keys)
        tiers = block.tiers(keys, sources[:1], access.client)
        own = len(tiers)
        if len(sources) > 1:
            tiers += block.tiers(keys[own:], sources[::-1], access.client)
        self.prefills.add_lookup(tiers, time.monotonic() - begun)
        found = {block: len(tiers)}
        self._misses.missed(keys[found[block] :])
        windows: dict[Pages, int] = {}
        needed = {KV: block}
        for transfer in transfers:
            # SGLang needs no answer for transfers of other policies.
            if transfer.hit_policy in {PoolHitPolicy.ALL_PAGES, PoolHitPolicy.TRAILING_PAGES}:
                pages = needed[transfer.name] = self._pages_of(transfer.name) or block
                if pages in found:
                    continue
                if transfer.hit_policy == PoolHitPolicy.ALL_PAGES:
                    found[pages] = pages.find(keys[: found[block]], sources)
                else:
                    windows[pages] = max(windows.get(pages, 1), len(transfer.keys or ()))
        usable = partial(find_end, windows, keys, sources, time.monotonic() + self.session.settings.load_deadline)
        whole = usable(min(found.values()))
        end = access.comparison.shorten(keys[:whole], own, access.revision, usable)
        # SGLang may not store pages that it knows to be there, and withheld ones have to come back.
        hits = {name: found.get(pages, end) if end == whole else end for name, pages in needed.items()}
        # The ranks agree on an end that all of them return. Further ranks also accept the first one's shorter hit: if they lack a
        # page for it, their load fails, and SGLang computes the prefix.
        ends = range(end if self.session.is_first else 0, end + 1)
        return PoolTransferResult(end, {name: count for name, count in hits.items() if count}, [one for one in ends if one])

    def load(self, name: str, keys: list[str], indices: torch.Tensor) -> int:
        """Load leading pages into a pool. Returns how many were loaded."""
        if not self.session.weights.is_current:
            return 0
        self.session.weights.fill_cache()
        if (access := self.session.access()) is None:
            return 0
        if (pages := self._pages_of(name)) is None:
            return len(keys)
        source = self.session.shapes[name].source
        last = self._last_loads.get(pages) if source != name else None
        if last and last[0] == keys and last[1] is indices:
            return last[2]
        begun = time.monotonic()
        loaded = pages.load(keys, indices, self._sources(access, keys))
        self.prefills.add_load(loaded if name == KV else 0, time.monotonic() - begun)
        if source == name:
            self._last_loads[pages] = (keys, indices, loaded)
        if name == KV:
            access.comparison.take(keys)
        return loaded

    def store(self, name: str, keys: list[str], indices: torch.Tensor) -> int:
        """Store pages of a pool, with those of the rest of its group. Returns how many of the leading ones the node has now."""
        if (access := self.session.access()) is None:
            return 0
        if (pages := self._pages_of(name)) is None:
            return len(keys)
        if pages is self.session.pages[KV]:
            # SGLang does not tell its storage how fast it computes.
            if (rate := self._misses.computed(keys)) is not None:
                access.client.computes(rate)
            access.comparison.compare(keys, indices, self._sources(access, keys))
        # Only the first rank learns that it may not. Without its part, no page is complete.
        if not access.comparison.verifier.may_store:
            return 0
        return pages.store(keys, indices, access.revision)

    def _sources(self, access: Access, keys: list[str]) -> Sources:
        block, declaration = self.session.pages[KV], access.comparison.verifier.declaration
        return [access.revision, *(one for one in access.borrowed if declaration.allows(block.hashes(keys, one)))]

    def _pages_of(self, name: str) -> Pages | None:
        """``None`` for a pool without bytes in this rank. Raises for one that was not there when the engine attached."""
        return self.session.pages[name] if self.session.shapes[name].page_bytes else self.session.pages.get(name)
