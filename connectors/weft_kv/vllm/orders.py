"""Messages between the connector's part in the scheduler and those in the workers, one for each rank."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Self

from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorMetadata, KVConnectorWorkerMetadata

from weft_kv.verification import Comparison
from weft_kv.vllm.plan import Run


@dataclass(slots=True)
class Transfer:
    """One section of some blocks, and its pages in the engine."""

    section: int
    """Number of the section in the plan."""
    hashes: list[bytes]
    tables: dict[int, list[int]]
    """Pages of each of the section's groups, as many for each block; 0 for those that are not to be loaded."""

    def pages(self, run: Run, blocks: range) -> list[int]:
        """Return the pages of a run in some of the blocks."""
        table = self.tables[run.layer.group]
        each = len(table) // len(self.hashes)
        return [table[block * each + page] for block in blocks for page in run.pages]

    def followed_by(self, other: Transfer) -> Transfer:
        """Join it with further blocks of its section."""
        tables = {group: table + other.tables[group] for group, table in self.tables.items()}
        return Transfer(self.section, self.hashes + other.hashes, tables)

    def last(self, blocks: int) -> Transfer:
        """Return so many of its last blocks."""
        first = max(0, len(self.hashes) - blocks)
        tables = {group: table[first * len(table) // len(self.hashes) :] for group, table in self.tables.items()}
        return Transfer(self.section, self.hashes[first:], tables)

    def pages_from(self, block: int) -> list[int]:
        """Return the pages of all groups from one of the blocks on."""
        return [page for table in self.tables.values() for page in table[block * len(table) // len(self.hashes) :] if page]


@dataclass(slots=True)
class LoadOrder:
    """Load blocks from the node into pages of the engine."""

    transfers: list[Transfer]
    owner: bytes = b""
    """Tag of the tenant whose quota covers the blocks that have to be fetched (``BlockHasher.owner``)."""
    shared_blocks: tuple[int, Sequence[bytes]] = (0, ())
    """Position of the first block by which another prompt gains from this load, and the hashes from there on."""
    number: int = 0


@dataclass(slots=True)
class SaveOrder:
    """Save pages of the engine that are complete after this step."""

    transfers: list[Transfer]
    owner: bytes
    """Tag of their tenant (``BlockHasher.owner``)."""
    before: list[bytes] = field(default_factory=list)
    """Blocks of the prefix before these, for ``Client.extend`` at the other hosts' nodes; the scheduler calls it at its own."""
    compared: list[Transfer] = field(default_factory=list)
    """Blocks that the node has, and that were computed to verify them."""
    is_write_back: bool = False
    """Its pages were complete before this step, and the node knows of them (``backed_blocks``)."""
    is_postponed: bool = False
    """Its pages were complete before this step, too (``response_windows``)."""
    number: int = 0


@dataclass(slots=True)
class Orders(KVConnectorMetadata):  # type: ignore[misc]  # vLLM has no types here
    """The orders of one step."""

    loads: list[LoadOrder] = field(default_factory=list)
    saves: list[SaveOrder] = field(default_factory=list)
    write_backs: list[SaveOrder] = field(default_factory=list)
    """And other saves that need not wait for the step."""
    cancelled: list[int] = field(default_factory=list)
    """Numbers of earlier orders."""
    idle: bool = False
    """Whether the engine has nothing to compute."""
    is_off: bool = False
    """Weft is off, and this step may use the pages of all earlier orders."""


@dataclass(slots=True)
class Outcome:
    """How an order has ended in one rank, which no longer touches its pages."""

    number: int
    is_done: bool = False
    """Else it has failed, or was cancelled."""
    loaded_blocks: int = 0
    """Leading blocks of a load's first transfer that have arrived."""
    comparison: Comparison | None = None
    seconds: float = 0.0
    """Time of its copies and comparisons, without waits for the engine."""
    stored_bytes: int = 0


@dataclass(slots=True)
class Report(KVConnectorWorkerMetadata):  # type: ignore[misc]  # vLLM has no types here
    """What ranks tell the scheduler."""

    outcomes: list[Outcome] = field(default_factory=list)
    failure: str = ""
    """Why a rank cannot go on."""

    def aggregate(self, other: Self) -> Self:
        """Join the reports of two ranks."""
        return type(self)(self.outcomes + other.outcomes, self.failure or other.failure)
