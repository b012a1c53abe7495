"""Looks up the chunks of requests in a thread, so that vLLM's scheduler does not wait."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import compress
from typing import Any

from vllm.v1.kv_offload.base import OffloadKey, ReqContext, get_offload_group_idx

from weft_kv.vllm.internals.versions import lookup_manager
from weft_kv.vllm.offloading.requests import Chunks, Requests
from weft_kv.vllm.offloading.rows import Rows

LookupManager: Any = lookup_manager()


class Lookups(LookupManager):  # type: ignore[misc]  # vLLM has no types here
    """Looks up chunks in a thread: all chunks of a request and step at once."""

    def __init__(self, tier_type: str, rows: Rows, requests: Requests) -> None:
        # `super().__init__` starts the thread.
        self._rows = rows
        self._requests = requests
        super().__init__(tier_type=tier_type)

    def batch_lookup(self, keys: list[OffloadKey], req_context: ReqContext) -> Iterable[bool]:
        """Say for each chunk of a prefix whether it is available.

        vLLM asks for all kinds of attention at once. Chunks of full attention come first, in order: only the leading ones count.
        Those of attention with a window come in reverse, as vLLM looks for the last few in a row: each counts by itself, up to
        the end of the prefix that full attention has.
        """
        if (chunks := self._requests.known(req_context.req_id)) is None:
            return [False] * len(keys)
        groups: defaultdict[int, list[OffloadKey]] = defaultdict(list)
        for key in keys:
            groups[get_offload_group_idx(key)].append(key)
        ends = {key: req_context.get_offload_key_position(key) or 0 for key in keys}
        found: set[OffloadKey] = set()
        missed: list[OffloadKey] = []
        reach = max(ends.values(), default=0)
        for group in groups.values():
            if ends[group[0]] > ends[group[-1]]:
                within = [key for key in group if ends[key] <= reach]
                sources = chunks.sources(within, req_context)
                for hashes in sources if chunks.withholding.verifier.declaration.covers(1) else sources[:1]:
                    found.update(compress(within, list(self._rows.find_each(chunks.client, hashes))))
            else:
                count = self._count_usable(chunks, group, chunks.sources(group, req_context))
                found.update(group[:count])
                if count < len(group):
                    # Only the first missing chunk is a limit: vLLM may have chunks before those it asks for.
                    reach = min(reach, ends[group[count]] - 1)
                    # Other groups have chunks of the same tokens: it is enough to measure one group.
                    missed = missed or group[count:]
        self._rows.misses.missed(missed)
        return [key in found for key in keys]

    def _count_usable(self, chunks: Chunks, keys: list[OffloadKey], sources: list[list[bytes]]) -> int:
        """Return how many chunks are loaded. The end of a hit is computed if a verification is due."""
        verifier = chunks.withholding.verifier
        own = self._rows.find(chunks.client, sources[:1])
        found = own + (self._rows.find(chunks.client, [hashes[own:] for hashes in reversed(sources)]) if sources[1:] else 0)
        trusted = found if verifier.declaration.covers(found) else own
        if get_offload_group_idx(keys[0]) not in self._rows.comparable:
            return trusted
        if chunks.withheld:
            return 0 if verifier.is_wary else trusted
        loaded = chunks.withholding.shorten(sources[0][:trusted], lambda end: end if self._rows.is_divisible else 0)
        chunks.withheld = {keys[at]: at for at in range(loaded, found)}
        return loaded
