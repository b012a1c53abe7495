"""Carries out what SGLang asks of its host tier, in step with the other ranks.

Whatever fails in one rank turns weft off there, and counts as a miss in all. So no failure may skip a call of the ``Group``.
"""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

import re
import time
import weakref
from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import torch

from weft_kv.sglang.hooks import Hooks
from weft_kv.sglang.linker.group import Group
from weft_kv.sglang.linker.orders import Hit, Scope, WriteBack
from weft_kv.sglang.linker.saves import Saves
from weft_kv.sglang.linker.tree import EVICT, TailPage, Tree
from weft_kv.sglang.pools import KV
from weft_kv.sglang.transfers import NEEDS_IDLE

if TYPE_CHECKING:
    from weft_kv.sglang.linker.connection import Connection
    from weft_kv.sglang.linker.planner import Planner
    from weft_kv.sglang.linker.rank import Rank

Result = TypeVar("Result")

IDLE_WAIT: Final = 0.001
"""Seconds that a step without requests waits for a save. Else SGLang would ask in a busy loop, and keep Python from the save."""

RESTS: Final = re.compile(f"{NEEDS_IDLE.pattern}|PauseGeneration")
"""Types of the messages after which the engine has no cache, or takes no steps."""


class Transfer(NamedTuple):
    """Pages of one pool, in the order of their prefix."""

    pool: str
    names: list[str]
    indices: torch.Tensor


class Tier:
    """One rank's. ``ready`` records what the device has to finish before its pages are copied."""

    def __init__(self, scheduler: Any, group: Group, connection: Connection, ready: Callable[[], Any]) -> None:
        self.saves = Saves()
        self._scheduler = scheduler
        self._cache = scheduler.tree_cache
        self._tree = Tree(self._cache)
        self._group = group
        self._connection = connection
        self._ready = ready
        self._requests: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
        self._inserting: Any = None
        """The request whose pages SGLang is putting into its tree."""
        self._first_inserted = 0
        self._offered: set[tuple[str, str]] = set()
        """Pool and name of the pages that SGLang has offered meanwhile."""

    def install(self, hooks: Hooks) -> None:
        """Follow what the linker's interface does not tell."""
        hooks.add(self._scheduler, "_prefetch_kvcache", before=self._queue)
        hooks.add(self._scheduler, "_request_dispatcher", before=self._before_message)
        hooks.add(self._cache, "check_hicache_events", before=self._begin_step)
        hooks.add(self._cache, "checkpoint", before=self._before_insert, after=self._after_insert)
        hooks.add(self._cache, EVICT, before=self._before_eviction)
        hooks.replace(self._cache, "check_prefetch_progress", self._may_run)
        for pool, component in self._tree.tails.items():
            hooks.add(component, "apply_component_action", before=partial(self._before_action, pool))
        if self._tree.tails:
            hooks.replace(self._cache, "match_prefix", partial(self._match, self._cache.match_prefix))

    def loadable(self, rid: str, pages: int) -> int:
        """Return how many of the pages after its hit on the device a request loads."""
        hit = _hit_of(self._requests.get(rid))
        return min(pages, hit.end - hit.on_device)

    def load(self, rid: str, transfers: list[Transfer]) -> bool:
        """Load these, in all ranks or in none. The first are the blocks."""
        request, begun = self._requests[rid], time.monotonic()
        hit = _hit_of(request)

        def copy(rank: Rank) -> bool:
            self._ready().synchronize()
            # A tail is the likeliest to be missing.
            numbered = ((pool, names, rank.pools[pool].pages_of(indices)) for pool, names, indices in reversed(transfers))
            return hit.scope is not None and all(rank.load(hit.scope, *one) for one in numbered)

        if not self._group.all(is_done=bool(self._copy(copy))):
            return False
        request.weft_loaded = set(transfers[0].names)
        pages = range(hit.on_device, hit.on_device + len(transfers[0].names))
        self._plan(lambda planner: planner.record_load(request, pages, time.monotonic() - begun))
        return True

    def save(self, transfers: list[Transfer]) -> None:
        """Begin to save pages that have entered the tree. Those that fail are offered again with the next request."""
        self._offered.update((pool, name) for pool, names, _ in transfers if pool != KV for name in names)
        self.saves.add(self._save_of(self._inserting, transfers))

    def hand_over(self, seconds: float) -> None:
        """Write back what only the device has, the latest first, and back nothing any more."""
        self.saves.settle()
        until = time.monotonic() + seconds
        while self._write_back(lambda planner: planner.backed.take_latest() if time.monotonic() < until else []):
            pass
        self._plan(lambda planner: planner.backed.drop_all())

    def reset(self) -> None:
        """SGLang empties its tree, whose memory may be gone already."""
        self.saves.clear()
        self._plan(lambda planner: planner.reset())

    def _queue(self, request: Any, *_others: Any) -> None:
        request.weft_hit, request.weft_loaded = Hit(), ()
        self._plan(lambda planner: planner.forget(request))
        # A streaming session keeps its pages outside of the tree.
        if not getattr(request.session, "streaming", False):
            self._requests[request.rid] = request

    def _may_run(self, handle: Any) -> bool:
        if (request := self._requests.get(handle.rid)) is None:
            return True
        self._connection.attempt("identifying the weights", self._connection.refresh_weights)
        lacking = self._connection.attempt("matching a prompt", lambda: self._tree.match(request))
        planned = None if lacking is None else self._plan(lambda planner: planner.hit(request, lacking))
        hit = request.weft_hit = self._group.share(planned) or Hit()
        if hit.checked:
            self._tree.limit(request, hit.end)
        return not hit.is_pending

    def _before_insert(self, request: Any, up_to: int, *_others: Any) -> None:
        self._inserting, self._first_inserted, self._offered = request, self._tree.shared_pages(request), set()
        hit, end = _hit_of(request), up_to // self._tree.page_size
        self._plan(lambda planner: planner.extend(request, end))
        # The insert replaces computed pages by those that the tree has.
        pages = range(max(hit.end, self._tree.shared_pages(request)), min(end, hit.end + len(hit.checked)))
        if not pages or (scope := hit.scope) is None or not self.saves.has_room_to_compare:
            return

        def read(rank: Rank) -> Callable[[], None]:
            self._ready().synchronize()
            names = hit.checked[pages.start - hit.end : pages.stop - hit.end]
            return rank.comparison(scope, names, rank.pools[KV].pages_of(self._tree.indices_of(request, pages)))

        if compare := self._copy(read):
            self.saves.add_comparison(lambda: self._connection.attempt("comparing pages", compare))

    def _after_insert(self) -> None:
        request, self._inserting = self._inserting, None
        self._connection.attempt("splitting a node", lambda: self._tree.split(request, self._first_inserted))
        tails = self._tree.tails_of(request, self._first_inserted) if self._tree.tails else []
        self._save_unoffered(request, tails)
        self._plan(lambda planner: planner.record_insert(request, tails))

    def _save_unoffered(self, request: Any, tails: list[TailPage]) -> None:
        """SGLang offers a node once, and not the checkpoint that it gets at a branch. Nothing keeps that for a later save."""
        for pool in self._tree.tails:
            if own := [one for one in tails if one.pool == pool and (pool, one.name) not in self._offered]:
                transfer = Transfer(pool, [one.name for one in own], torch.cat([one.indices for one in own]))
                self._save_of(request, [transfer])()

    def _save_of(self, request: Any, transfers: list[Transfer]) -> Callable[[], bool]:
        """Return the job that saves what a request has computed of these."""
        scope, loaded = _hit_of(request).scope, getattr(request, "weft_loaded", ())
        ready = self._copy(lambda rank: self._ready() if scope is not None and rank.may_save(scope) else None)
        if scope is None or ready is None:
            return lambda: False

        def copy(rank: Rank, scope: Scope, transfer: Transfer) -> bool:
            pool, names, indices = transfer
            if (first := next((at for at, name in enumerate(names) if name not in loaded), None)) is None:
                return True
            ready.synchronize()
            saved = rank.save(scope, pool, names[first:], rank.pools[pool].pages_of(indices)[first:])
            self._connection.record_save(saved, is_reserved=False)
            return saved.is_done

        return lambda: bool(self._copy(lambda rank: all(copy(rank, scope, one) for one in transfers)))

    def _match(self, match: Callable[[Any], Any], params: Any) -> Any:
        result = match(params)
        if not (branch := _hit_of(params.req).branch):
            return result
        return self._connection.attempt("placing a checkpoint", lambda: self._tree.with_branch(result, branch)) or result

    def _begin_step(self) -> None:
        is_idle = self._scheduler.running_batch.is_empty() and self._scheduler.chunked_req is None
        if is_idle and not self._scheduler.waiting_queue:
            self.saves.await_next(IDLE_WAIT)
        self._plan(lambda planner: planner.lookups.begin_step(is_idle=is_idle))
        self._write_back(lambda planner: planner.backed.take_recalled())

    def _before_eviction(self, leaf: int, *_others: Any) -> None:
        self._write_back(lambda planner: planner.evict(leaf))

    def _before_action(self, pool: str, action: Any) -> None:
        """Every page of a window, and every state, leaves the tree by this action."""
        if type(action).__name__ != "FreeComponentDeviceSlot" or not action.indices:
            return
        freed = cache(lambda: self._copy(lambda rank: rank.pools[pool].pages_of(self._tree.freed_by(pool, action))) or [])
        self._write_back(lambda planner: planner.backed.take_freed(pool, freed()) if planner.backed.has_tails else [], freed)

    def _before_message(self, message: Any, *_others: Any) -> None:
        if RESTS.search(type(message).__name__):
            self.hand_over(self._connection.deadline)
            # SGLang refuses these messages until it has taken the results of all saves.
            self._cache.check_hicache_events()

    def _write_back(self, order: Callable[[Planner], list[WriteBack]], freed: Callable[[], list[int]] = list) -> bool:
        """Returns whether there was anything to write. ``freed``: the pages that SGLang is about to free."""
        if not (orders := self._group.share(self._plan(order) or None)):
            return False

        def copy(rank: Rank) -> None:
            self._ready().synchronize()
            for scope, pool, node, names, places in orders:
                if places is None:
                    pages = self._tree.find(pool, names, node)
                else:
                    pages = {name: freed()[place] for name, place in zip(names, places, strict=True)}
                found = [name for name in names if name in pages]
                saved = rank.save(scope, pool, found, [pages[name] for name in found], is_write_back=True)
                self._connection.record_save(saved, is_reserved=True)

        self._copy(copy)
        # The node takes a write-back only while the block is backed.
        self._group.all(is_done=True)
        self._plan(lambda planner: planner.backed.end_write_backs())
        return True

    def _plan(self, decide: Callable[[Planner], Result]) -> Result | None:
        planner = self._connection.attempt("attaching", self._connection.planner)
        return None if planner is None else self._connection.attempt("planning", lambda: decide(planner))

    def _copy(self, copy: Callable[[Rank], Result]) -> Result | None:
        rank = self._connection.rank
        return None if rank is None else self._connection.attempt("copying pages", lambda: copy(rank))


def _hit_of(request: Any) -> Hit:
    return getattr(request, "weft_hit", Hit())
