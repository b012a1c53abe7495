"""Copies between the rows of vLLM's host memory, a chunk each, and weft's blocks, and compares both."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from typing import Any, Final

import numpy as np
import torch
from vllm.v1.kv_offload.base import get_offload_group_idx
from vllm.v1.kv_offload.config import OffloadingConfig
from vllm.v1.kv_offload.tiering.base import TransferJob

from weft_kv._native import Client, Contract
from weft_kv.declaration import take_in_turns
from weft_kv.deviation import deviation, tolerance
from weft_kv.finite import layouts_of
from weft_kv.misses import Misses
from weft_kv.settings import Settings
from weft_kv.vllm.internals import devices
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.offloading.requests import Chunks
from weft_kv.withholding import ComparedBlocks

LOOKUPS_MAX: Final = 64
"""Maximum number of chunks that are looked up at the same time, if each counts by itself."""


class Rows:
    """vLLM's host memory."""

    def __init__(
        self, core: Core, config: OffloadingConfig, view: np.ndarray, contract: Contract, settings: Settings, counts: Counter[str]
    ) -> None:
        self._core = core
        self._config = config
        self._view = view
        self._deadline = settings.load_deadline
        self._counts = counts
        self.misses = Misses(contract.block_tokens)
        """Chunks of full attention that the engine has to compute."""
        self.is_divisible = len(config.groups) == 1
        """Whether the engine can use any leading part of a hit."""
        self._turn = max(1, settings.staging_bytes // contract.block_bytes)
        """Chunks that are pinned in the node at a time."""

    @cached_property
    def comparable(self) -> dict[int, tuple[int, torch.dtype]]:
        """Size and type of a page in the groups whose pages are alike and fill a row. Others' rows have leftovers."""
        return devices.regular_groups(self._core, self._config.worker_kv_bytes_per_block)

    def find(self, client: Client, sources: list[list[bytes]]) -> int:
        """Count the leading chunks that the node has under one of their hashes, after it fetched what other nodes have."""
        return take_in_turns(sources, len(sources[0]), lambda hashes, first: self._find(client, hashes[first:]))

    def _find(self, client: Client, hashes: list[bytes]) -> int:
        lookup = client.lookup(hashes, self._deadline)
        try:
            lookup.wait(math.inf)
            return len(lookup)
        finally:
            lookup.release()

    def find_each(self, client: Client, hashes: list[bytes]) -> Iterable[bool]:
        """Say for each chunk whether the node has it, after it fetched what other nodes have."""
        for begin in range(0, len(hashes), LOOKUPS_MAX):
            lookups = [client.lookup([chunk], self._deadline) for chunk in hashes[begin : begin + LOOKUPS_MAX]]
            for lookup in lookups:
                lookup.wait(math.inf)
                yield len(lookup) > 0
                lookup.release()

    def load(self, chunks: Chunks, job: TransferJob, sources: list[list[bytes]]) -> int:
        """Load leading chunks. Returns how many were loaded."""
        rows = job.chunk_ids
        return take_in_turns(sources, len(rows), lambda hashes, first: self._load(chunks.client, hashes[first:], rows[first:]))

    def _load(self, client: Client, hashes: list[bytes], rows: np.ndarray) -> int:
        done = 0
        for batch, pieces in self._batches(hashes, rows):
            loaded = client.load_pieces(batch, pieces, self._deadline)
            done += loaded
            if loaded < len(batch):
                break
        self._counts["loaded"] += done
        return done

    def store(self, chunks: Chunks, job: TransferJob, sources: list[list[bytes]]) -> int:
        """Store chunks. Returns how many of the leading ones the node has now."""
        # vLLM does not tell its tiers how fast it computes.
        if (rate := self.misses.computed(job.keys)) is not None:
            chunks.client.computes(rate)
        withheld = [one for one in zip(job.keys, job.chunk_ids, *sources, strict=True) if one[0] in chunks.withheld]
        self._compare(chunks, sorted(withheld, key=lambda one: chunks.withheld[one[0]]))
        if not chunks.withholding.verifier.may_store:
            return 0
        groups = [get_offload_group_idx(key) for key in job.keys]
        done = 0
        for batch, pieces in self._batches(sources[0], job.chunk_ids):
            layouts = layouts_of(map(self._numbers, groups[done : done + len(batch)]))
            stored = chunks.client.with_numbers(layouts).store_pieces(batch, pieces)
            for count in ("stored", "present", "refused"):
                self._counts[count] += getattr(stored, count)
            done += stored.stored + stored.present
            if stored.refused:
                break
        return done

    @property
    def chunk_hashes(self) -> dict[int, int]:
        """For each comparable group, how many of vLLM's hashes a chunk has."""
        cache, groups = self._config.cache, self._config.groups
        return {one: groups[one].tokens_per_block * cache.blocks_per_chunk // cache.tokens_per_hash for one in self.comparable}

    @property
    def _used(self) -> int:
        """Bytes of the first rank's part of a chunk."""
        return int(self._config.worker_kv_bytes_per_block * self._config.cache.blocks_per_chunk)

    def _numbers(self, group: int) -> list[tuple[int, int, object]]:
        # A tier cannot tell the layers of a draft model, whose pages vLLM may leave unwritten.
        if group not in self.comparable or self._core.config.speculative_config:
            return []
        return [(0, self._used, self.comparable[group][1])]

    def _compare(self, chunks: Chunks, withheld: list[tuple[Any, ...]]) -> None:
        """Compare the first rank's part of computed chunks of one group with the stored ones.

        ``withheld``: of each, its key, its row and its hashes.
        """
        if not withheld:
            return
        engine, used = self._core.config, self._used
        page_bytes, kind = self.comparable[get_offload_group_idx(withheld[0][0])]
        # In a whole row, the layers of a draft model weigh little.
        piece = used if engine.speculative_config else page_bytes * self._config.cache.blocks_per_chunk
        limit = tolerance(kind, quantised=engine.quant_config is not None, four_bits=devices.has_four_bits(engine))
        stored = np.empty_like(self._view[0])
        compared = ComparedBlocks()
        for key, row, *names in withheld:
            if (name := next((one for one in names if chunks.client.load([one], stored, self._deadline)), None)) is None:
                break
            ours, theirs = (torch.from_numpy(side[:used]).view(-1, piece) for side in (self._view[row], stored))
            compared.add(name if name == names[0] else None, chunks.withheld[key], (deviation(ours, theirs, kind), limit))
        compared.record(chunks.withholding.verifier)

    def _batches(self, hashes: list[bytes], rows: np.ndarray) -> Iterable[tuple[list[bytes], list[tuple[int, int]]]]:
        """Hashes, and address and size of their rows."""
        base, size = self._view.ctypes.data, self._view.shape[1]
        for begin in range(0, len(hashes), self._turn):
            batch = slice(begin, begin + self._turn)
            yield hashes[batch], [(base + int(row) * self._view.strides[0], size) for row in rows[batch]]
