"""Where the slots of a rank have numbers that have to be finite."""

from __future__ import annotations

import math
from collections.abc import Container, Iterator, Mapping
from typing import Any

from weft_kv._native import Client, NumberLayouts
from weft_kv.deviation import Format
from weft_kv.finite import layouts_of
from weft_kv.vllm.layers import Layer
from weft_kv.vllm.plan import RankPlan, Slot


class SlotNumbers:
    """Leaves out what vLLM may not write: the layers of a draft model, padding, and the buffers beside a recurrent state."""

    def __init__(self, plan: RankPlan, formats: Mapping[Layer, Format], specs: Mapping[str, Any], drafts: Container[str]) -> None:
        self._formats = formats
        self._specs = specs
        self._drafts = drafts
        self._slots = [[list(self._parts(slot)) for slot in section.values()] for section in plan.slots]
        self._layouts: dict[tuple[int, int], NumberLayouts] = {}

    def client(self, client: Client, section: int, first: int = 0) -> Client:
        """Return the client for a store of a section that begins with this slot of its transfer."""
        slots = self._slots[section]
        first %= len(slots) or 1
        if (section, first) not in self._layouts:
            self._layouts[section, first] = layouts_of(slots[first:] + slots[:first])
        return client.with_numbers(self._layouts[section, first])

    def _parts(self, slot: Slot) -> Iterator[tuple[int, int, object]]:
        offset = 0
        for run in slot:
            start, end, kind = self._of_page(run.layer)
            for page in range(offset, offset + run.size, run.layer.page_bytes):
                yield page + start, page + end, kind
            offset += run.size

    def _of_page(self, layer: Layer) -> tuple[int, int, object]:
        spec = self._specs[layer.name]
        if layer.name in self._drafts:
            return 0, 0, None
        if layer.heads is not None:
            return 0, layer.page_bytes, self._formats[layer] if spec.tokens_per_state == 1 else None
        # A convolution's inputs, and then the state itself.
        parts = list(zip(getattr(spec, "shapes", ()), getattr(spec, "dtypes", ()), strict=False))[:2]
        sizes = [math.prod(shape) * kind.itemsize for shape, kind in parts]
        return (sum(sizes[:-1]), sum(sizes), parts[-1][1]) if parts else (0, 0, None)
