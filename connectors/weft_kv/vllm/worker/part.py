"""A rank's part of each slot, with the means to copy it."""

from __future__ import annotations

from dataclasses import dataclass, field

from weft_kv._native import Client
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.worker.comparison import Comparator
from weft_kv.vllm.worker.device import DeviceCopies
from weft_kv.vllm.worker.pages import Pages


@dataclass(slots=True)
class Part:
    """A rank has one, and a second for layers that all ranks repeat while they differ in others (``Plan.repeated``)."""

    client: Client
    pages: Pages
    comparator: Comparator
    direct: DeviceCopies | None = field(init=False)

    def __post_init__(self) -> None:
        self.direct = self.pages.device_copies()

    def slots(self, transfer: Transfer) -> int:
        """Count the slots of a transfer."""
        return len(transfer.hashes) * len(self.pages.plan.slots[transfer.section])
