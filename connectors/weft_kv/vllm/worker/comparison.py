"""Compares blocks that a rank has computed with those that the node has under the same hashes."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import torch

from weft_kv._native import Lookup, Permit
from weft_kv.deviation import Format, deviations, tolerance
from weft_kv.verification import Comparison, worst
from weft_kv.vllm.internals.layers import Layer
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import RankPlan

BATCH_BYTES: Final = 32 << 20
"""Stored bytes that are compared at a time, if a block is smaller. The device needs room for one layer of them."""


@dataclass(frozen=True, slots=True)
class Comparator:
    """Compares in host memory, a layer of a batch of blocks at a time."""

    views: Mapping[Layer, torch.Tensor]
    formats: Mapping[Layer, Format]
    plan: RankPlan
    drafts: Container[str]
    """Layers of a draft model. They are not compared, since vLLM may leave their pages unwritten."""
    quantised: bool
    four_bits: bool

    def compare(self, stored: Lookup, computed: Transfer, permit: Permit) -> Comparison | None:
        """Compare the leading blocks that are there, each by the layer that is worst; ``None`` if there are none."""
        blocks, size = range(len(computed.hashes)), max(1, BATCH_BYTES // self.plan.slot_bytes)
        rows = torch.empty((min(size, len(blocks)), self.plan.slot_bytes), dtype=torch.uint8)
        results: list[tuple[float, float]] = []
        while batch := blocks[len(results) :][:size]:
            if not (count := stored.copy_into(rows[: len(batch)].numpy(), batch.start, len(batch))):
                break
            layers = self._layers(rows[:count], computed, batch[:count], permit)
            results += map(worst, zip([(0.0, 1.0)] * count, *layers, strict=True))
        return Comparison.of_blocks(results)

    def _layers(
        self, rows: torch.Tensor, computed: Transfer, blocks: range, permit: Permit
    ) -> Iterator[list[tuple[float, float]]]:
        """Yield for each layer the deviation of each block, with its tolerance."""
        offset = 0
        for run in self.plan.slots[0][None]:
            kind, theirs = self.formats[run.layer], rows[:, offset : offset + run.size]
            offset += run.size
            if run.layer.name not in self.drafts:
                with permit:
                    ours = self.views[run.layer].view(torch.uint8)[computed.pages(run, blocks)].cpu().reshape(len(blocks), -1)
                limit = tolerance(kind, quantised=self.quantised, four_bits=self.four_bits)
                yield [(found, limit) for found in deviations(ours, theirs, kind)]
