"""Compares blocks that a rank has computed with those that the node has under the same hashes."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import torch

from weft_kv._native import Lookup, Permit
from weft_kv.deviation import FOUR_BIT_ACTIVATIONS, Format, deviation, tolerance
from weft_kv.verification import Comparison, worst
from weft_kv.vllm.layers import Layer
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import RankPlan


def has_four_bits(config: Any) -> bool:  # noqa: ANN401 - vLLM has no types here
    """Whether an engine may round its activations to 4 bits."""
    described = f"{config.model_config.quantization} {getattr(config.quant_config, 'quant_format', '')}"
    return FOUR_BIT_ACTIVATIONS.search(described) is not None


@dataclass(frozen=True, slots=True)
class Comparator:
    """Compares in host memory, a layer of a block at a time."""

    views: Mapping[Layer, torch.Tensor]
    formats: Mapping[Layer, Format]
    plan: RankPlan
    drafts: Container[str]
    """Layers of a draft model. They are not compared, since vLLM may leave their pages unwritten."""
    quantised: bool
    four_bits: bool

    def compare(self, stored: Lookup, computed: Transfer, permit: Permit) -> Comparison | None:
        """Compare the leading blocks that are there, each by the layer that is worst; ``None`` if there are none."""
        row = torch.empty((1, self.plan.slot_bytes), dtype=torch.uint8)
        results: list[tuple[float, float]] = []
        for block in range(len(computed.hashes)):
            if not stored.copy_into(row.numpy(), block, 1):
                break
            results.append(worst([(0.0, 1.0), *self._layers(row, computed, block, permit)]))
        return Comparison.of_blocks(results)

    def _layers(self, row: torch.Tensor, computed: Transfer, block: int, permit: Permit) -> Iterator[tuple[float, float]]:
        offset = 0
        for run in self.plan.slots[0][None]:
            kind, theirs = self.formats[run.layer], row[:, offset : offset + run.size]
            offset += run.size
            if run.layer.name not in self.drafts:
                pages = computed.pages(run, range(block, block + 1))
                with permit:
                    ours = self.views[run.layer].view(torch.uint8)[pages].cpu().reshape(1, -1)
                limit = tolerance(kind, quantised=self.quantised, four_bits=self.four_bits)
                yield deviation(ours, theirs.flatten().clone()[None], kind), limit
