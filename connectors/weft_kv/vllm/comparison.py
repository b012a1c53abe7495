"""Compares blocks that a rank has computed with those that the node has under the same hashes."""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass

import torch

from weft_kv._native import Lookup, Permit
from weft_kv.deviation import deviation, tolerance
from weft_kv.vllm.layers import Layer
from weft_kv.vllm.orders import Comparison, Transfer
from weft_kv.vllm.plan import RankPlan


@dataclass(frozen=True, slots=True)
class Comparator:
    """Compares in host memory, a layer of a block at a time."""

    views: Mapping[Layer, torch.Tensor]
    plan: RankPlan
    drafts: Container[str]
    """Layers of a draft model. They are not compared, since vLLM may leave their pages unwritten."""
    quantised: bool

    def compare(self, stored: Lookup, computed: Transfer, permit: Permit) -> Comparison | None:
        """Return the result of the layer that is worst, by its tolerance; ``None`` if the blocks are gone."""
        row = torch.empty((1, self.plan.slot_bytes), dtype=torch.uint8)
        results: list[tuple[float, float]] = []
        blocks = 0
        while blocks < len(computed.hashes) and stored.copy_into(row.numpy(), blocks, 1):
            offset = 0
            for run in self.plan.slots[0][None]:
                view, theirs = self.views[run.layer], row[:, offset : offset + run.size]
                offset += run.size
                if run.layer.name not in self.drafts:
                    pages = computed.pages(run, range(blocks, blocks + 1))
                    with permit:
                        ours = view.view(torch.uint8)[pages].cpu().reshape(1, -1)
                    limit = tolerance(view.dtype, quantised=self.quantised)
                    results.append((deviation(ours, theirs.flatten().clone()[None], view.dtype), limit))
            blocks += 1
        return max((Comparison(blocks, *result) for result in results), key=Comparison.severity, default=None)
