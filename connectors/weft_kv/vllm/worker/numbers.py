"""Where the slots of a rank have numbers that have to be finite."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from weft_kv._native import Client, NumberLayouts
from weft_kv.finite import layouts_of
from weft_kv.vllm.internals.layers import Layer
from weft_kv.vllm.plan import RankPlan, Slot


class SlotNumbers:
    """``of_pages``: their start, end and type in a page of each layer that is checked."""

    def __init__(self, plan: RankPlan, of_pages: Mapping[Layer, tuple[int, int, object]]) -> None:
        self._of_pages = of_pages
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
            start, end, kind = self._of_pages.get(run.layer, (0, 0, None))
            for page in range(offset, offset + run.size, run.layer.page_bytes):
                yield page + start, page + end, kind
            offset += run.size
