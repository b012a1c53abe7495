"""The pages of SGLang's tree that the engine *backs*: the node may drop its copies, and gets them written back (docs/adr/0061).

This is the first rank's table. Each rank finds the pages in its tree, by their names. Only windows and states can leave a node
that stays, and SGLang tells nothing but their indices then.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from weft_kv._native import Client
from weft_kv.recalls import Recalls
from weft_kv.save_budget import SAVE_BYTES_PER_SECOND, SaveBudget
from weft_kv.sglang.linker.orders import Scope, WriteBack
from weft_kv.sglang.linker.tree import TailPage, Tree
from weft_kv.sglang.pools import KV

LOADED_SECONDS_MAX: Final = 10.0
"""Seconds after which loaded pages that have not entered the tree are given up: their request was aborted."""


@dataclass(slots=True, eq=False)
class _Page:
    pool: str
    name: str
    slots: list[bytes]
    position: int
    scope: Scope
    node: int
    """Its own node, or one below: a split leaves the number with the lower part."""
    number: int = 0
    """Of a tail's page in its pool."""


class BackedPages:
    """The backed pages of one engine."""

    def __init__(self, client: Client, tree: Tree, page_bytes: int) -> None:
        self.budget = SaveBudget(SAVE_BYTES_PER_SECOND, time.monotonic)
        self._client = client
        self._tree = tree
        self._page_bytes = page_bytes
        # An idle SGLang takes steps anyway.
        self._recalls = Recalls(client, wake=lambda: None)
        self._by_slot: dict[bytes, _Page] = {}
        self._by_node: dict[int, dict[_Page, None]] = {}
        self._by_number: dict[tuple[str, int], _Page] = {}
        self._writing: list[bytes] = []
        self._loaded: dict[bytes, float] = {}
        """When each of the blocks was loaded that belong to their request until its first step has ended."""
        self._put_off: list[bytes] = []
        """Those of them that are recalled."""

    @property
    def is_wanted(self) -> bool:
        """Whether further pages should be backed. A node with ample memory has no use for that."""
        return self._client.wants_backing and self.budget.allows(is_needed=self._client.needs_backing)

    def add_loaded(self, scope: Scope, blocks: list[bytes]) -> None:
        """Back pages that are not in the tree yet. Their slots make room for the write-backs of the next load."""
        added = [block for block in blocks if block not in self._by_slot and block not in self._loaded]
        self._loaded |= dict.fromkeys(added, time.monotonic())
        self._back(scope, added)

    def add(self, scope: Scope, node: int, names: list[str], blocks: list[bytes], positions: range) -> None:
        """Back some pages of the prefix that ends with a node."""
        added = [_Page(KV, names[at], [blocks[at]], at, scope, node) for at in positions if blocks[at] not in self._by_slot]
        for page in added:
            self._insert(page)
        self._back(scope, [page.slots[0] for page in added if self._loaded.pop(page.slots[0], None) is None])

    @property
    def has_tails(self) -> bool:
        """Whether any windows or states are backed."""
        return bool(self._by_number)

    def add_tail(self, scope: Scope, tail: TailPage, number: int, slots: list[bytes]) -> None:
        """Back a page of a tail, which has this number in its pool."""
        if (former := self._by_slot.get(slots[0])) is not None:
            self._remove(former)
        self.drop_tail(tail.pool, number)
        page = self._by_number[tail.pool, number] = _Page(tail.pool, tail.name, slots, tail.position, scope, tail.node, number)
        self._insert(page)
        self._back(scope, slots)

    def drop_tail(self, pool: str, number: int) -> None:
        """A page has new contents. If SGLang has freed it unnoticed, they must not be written back under the former name."""
        if (former := self._by_number.get((pool, number))) is not None:
            self._remove(former)
            self._client.withdraw(former.slots)

    def take_evicted(self, leaf: int) -> list[WriteBack]:
        """Order the pages of a leaf that is about to be evicted."""
        if not (pages := self._by_node.get(leaf)):
            return []
        names = set(self._tree.names_in(leaf))
        orders = self._order(page for page in pages if page.name in names)
        parent = self._tree.parent_of(leaf)
        for page in self._by_node.pop(leaf, {}):
            page.node = parent
            self._by_node.setdefault(parent, {})[page] = None
        return orders

    def take_freed(self, pool: str, numbers: list[int]) -> list[WriteBack]:
        """Order pages of a tail that have left the tree, and are about to be freed."""
        freed = {page: place for place, number in enumerate(numbers) if (page := self._by_number.get((pool, number)))}
        places = {page.name: place for page, place in freed.items()}
        return [order._replace(places=[places[name] for name in order.names]) for order in self._order(freed)]

    def take_recalled(self) -> list[WriteBack]:
        """Order the pages that the node has asked for."""
        oldest = time.monotonic() - LOADED_SECONDS_MAX
        if lost := list(takewhile(lambda block: self._loaded[block] < oldest, self._loaded)):
            self._loaded = {block: since for block, since in self._loaded.items() if since >= oldest}
            self._client.withdraw(lost)
        blocks = dict.fromkeys(block for recall in (self._put_off, *self._recalls.take()) for block in recall)
        self._put_off = [block for block in blocks if block in self._loaded]
        return self._order({self._by_slot[slot] for slot in blocks if slot in self._by_slot})

    def take_latest(self) -> list[WriteBack]:
        """Order the prefix of the page that was backed last."""
        if not self._by_slot:
            return []
        path = self._tree.path_to(next(reversed(self._by_slot.values())).node)
        return self._order(page for node in path for page in self._by_node.get(node, {}))

    def end_write_backs(self) -> None:
        """All ranks have carried out the orders so far, or have failed to."""
        blocks, self._writing = self._writing, []
        self._client.withdraw(blocks)

    def drop_all(self) -> None:
        """Back nothing any more."""
        self._writing += [*self._by_slot, *self._loaded]
        self._loaded.clear()
        self._by_slot.clear()
        self._by_number.clear()
        self._by_node.clear()
        self.end_write_backs()

    def _back(self, scope: Scope, slots: list[bytes]) -> None:
        if slots:
            self.budget.reserve(len(slots) * self._page_bytes)
            self._client.of(scope.owner).back(slots)

    def _order(self, pages: Iterable[_Page]) -> list[WriteBack]:
        names: defaultdict[tuple[Scope, str, int], list[str]] = defaultdict(list)
        for page in sorted(pages, key=lambda page: page.position):
            names[page.scope, page.pool, page.node].append(page.name)
            self._writing += page.slots
            self._remove(page)
        return [WriteBack(*key, own) for key, own in names.items()]

    def _insert(self, page: _Page) -> None:
        self._by_slot.update(dict.fromkeys(page.slots, page))
        self._by_node.setdefault(page.node, {})[page] = None

    def _remove(self, page: _Page) -> None:
        for slot in page.slots:
            del self._by_slot[slot]
        self._by_number.pop((page.pool, page.number), None)
        del self._by_node[page.node][page]
        if not self._by_node[page.node]:
            del self._by_node[page.node]
