"""The blocks in the engine's prefix cache that it *backs*: the node may drop its copies, and gets them written back."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile

from weft_kv.tails import slot_hash
from weft_kv.vllm.identity.origins import Origin, Origins
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.objects import Page
from weft_kv.vllm.orders import Outcome, SaveOrder, Transfer
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.held_pages import HeldPages


@dataclass(slots=True, eq=False)
class BackedBlock:
    """One section of a block."""

    section: int
    block: bytes
    slots: list[bytes]
    """Its hashes at the node."""
    pages: list[Page]
    """Those of one group after another."""
    names: list[object]
    """vLLM's hash of each. It makes a new object whenever it caches a page, also for the same tokens under other weights."""
    owner: bytes
    origin: Origin

    @property
    def is_cached(self) -> bool:
        """Whether its pages still have it."""
        return all(page.block_hash is name for page, name in zip(self.pages, self.names, strict=True))


class BackedBlocks:
    """The backed blocks of one engine."""

    def __init__(self, origins: Origins, plan: Plan, cache: KvCache, held: HeldPages, *, is_enabled: bool) -> None:
        self._origins = origins
        self._plan = plan
        self._cache = cache
        self._held = held
        self._is_enabled = is_enabled
        self.by_slot: dict[bytes, BackedBlock] = {}
        self.by_page: dict[int, list[BackedBlock]] = {}
        """The oldest first. Blocks share pages where prompts part within them, and where their windows overlap."""

    def on(self, pages: Iterable[Page]) -> list[BackedBlock]:
        """Return the blocks of these pages."""
        return [one for page in pages for one in self.by_page.get(page.block_id, ())]

    @property
    def is_wanted(self) -> bool:
        """Whether further blocks should be backed. A node with ample memory has no use for that."""
        client = self._origins.client
        return self._is_enabled and client.wants_backing and self._held.save_budget.allows(is_needed=client.needs_backing)

    def add(self, transfers: Iterable[Transfer], owner: bytes, origin: Origin) -> None:
        """Back those of these blocks that vLLM has cached, and so no longer writes."""
        added: dict[bytes, BackedBlock] = {}
        stale: list[BackedBlock] = []
        for transfer in transfers:
            section = self._plan.sections[transfer.section]
            for at, block in enumerate(transfer.hashes):
                runs = (transfer.tables[group][at * each : (at + 1) * each] for group, each in section.pages.items())
                pages = [self._cache.pages[number] for run in runs for number in run]
                names = [page.block_hash for page in pages]
                slots = [slot_hash(block, slot) for slot in section.tail.slots] if section.tail else [block]
                if pages and None not in names:
                    stale += filter(None, [self.by_slot.get(slots[0])])
                    for page in pages:
                        stale += takewhile(lambda other: not other.is_cached, self.by_page.get(page.block_id, ()))
                    added[slots[0]] = BackedBlock(transfer.section, block, slots, pages, names, owner, origin)
        new_slots = sum(len(one.slots) for slot, one in added.items() if slot not in self.by_slot)
        self._held.save_budget.reserve(new_slots * self._plan.rank_bytes)
        self._forget(stale)
        for one in added.values():
            self.by_slot.update(dict.fromkeys(one.slots, one))
            for page in one.pages:
                self.by_page.setdefault(page.block_id, []).append(one)
        self._withdraw(stale)
        self._origins.client.of(owner).back([slot for one in added.values() for slot in one.slots])

    def write_back(self, blocks: Iterable[BackedBlock]) -> None:
        """Save these blocks, unless the node has them or does not want them. The first ones will stay there longest."""
        blocks = list(dict.fromkeys(blocks))
        self._forget(blocks)
        by_owner: defaultdict[bytes, list[BackedBlock]] = defaultdict(list)
        lost: list[BackedBlock] = []
        is_attached = self._origins.client.attached
        for one in blocks:
            (by_owner[one.owner] if is_attached and one.is_cached and self._origins.is_current(one.origin) else lost).append(one)
        self._withdraw(lost)
        for owner, own in by_owner.items():
            self._order(owner, own)

    def drop(self, blocks: Iterable[BackedBlock]) -> None:
        """No longer back these blocks."""
        blocks = list(dict.fromkeys(blocks))
        self._forget(blocks)
        self._withdraw(blocks)

    def turn_off(self) -> None:
        """Back no blocks any more."""
        self._is_enabled = False
        self.drop(self.by_slot.values())

    @property
    def page_bytes(self) -> float:
        """About what a rank copies of a page."""
        return self._plan.rank_bytes / max(1, sum(self._plan.sections[0].pages.values()))

    def _order(self, owner: bytes, blocks: list[BackedBlock]) -> None:
        transfers = [Transfer(at, [], {group: [] for group in one.pages}) for at, one in enumerate(self._plan.sections)]
        for one in blocks:
            transfers[one.section].hashes.append(one.block)
            pages = iter(one.pages)
            for group, each in self._plan.sections[one.section].pages.items():
                transfers[one.section].tables[group] += (next(pages).block_id for _ in range(each))

        def ended(_: list[Outcome]) -> None:
            self._withdraw(blocks)

        order = SaveOrder([transfer for transfer in transfers if transfer.hashes], owner, is_write_back=True)
        self._held.save(order, sum(len(one.slots) for one in blocks) * self._plan.rank_bytes, ended)

    def _forget(self, blocks: Iterable[BackedBlock]) -> None:
        for one in blocks:
            if self.by_slot.get(one.slots[0]) is not one:
                continue
            for slot in one.slots:
                del self.by_slot[slot]
            for page in one.pages:
                self.by_page[page.block_id].remove(one)
                if not self.by_page[page.block_id]:
                    del self.by_page[page.block_id]

    def _withdraw(self, blocks: Iterable[BackedBlock]) -> None:
        """Tell the node of those that are not backed anew."""
        if slots := [slot for one in blocks for slot in one.slots if slot not in self.by_slot]:
            self._origins.client.withdraw(slots)
