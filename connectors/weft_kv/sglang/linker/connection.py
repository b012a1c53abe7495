"""Starts weft in one rank, and turns it off for good if anything fails. All that can be missing is imported late."""

# ruff: noqa: ANN401, PLC0415 - SGLang has no types here

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

from weft_kv.settings import Settings
from weft_kv.sglang.hooks import Hooks
from weft_kv.sglang.linker.tree import Tree
from weft_kv.sglang.listing import Listing
from weft_kv.sglang.ranks import Ranks, new_store
from weft_kv.sglang.scheduler import Observer

if TYPE_CHECKING:
    from weft_kv.sglang.linker.description import Description
    from weft_kv.sglang.linker.planner import Planner
    from weft_kv.sglang.linker.rank import Rank, Saved
    from weft_kv.sglang.session import Session

Result = TypeVar("Result")


class Connection:
    """One rank's. ``config``: as SGLang would describe the rank to a storage backend."""

    def __init__(self, scheduler: Any, config: Any) -> None:
        self.hooks = Hooks(self.turn_off)
        self.rank: Rank | None = None
        """``None`` while weft is off."""
        self.deadline = 0.0
        self._scheduler = scheduler
        self._config = config
        self._listing = Listing(scheduler, config)
        self._observer: Observer | None = None
        self._session: Session | None = None
        self._planner: Planner | None = None
        self._off = threading.Lock()
        """Taken for good when weft turns off."""

    def start(self, cache: Description) -> None:
        """Attach in the background."""
        ranks = Ranks(self._config, new_store())
        settings = replace(Settings.read(self._listing.settings()), tails=True)
        self._observer = Observer(self._scheduler, self.hooks, ranks, settings.revision)

        from weft_kv.sglang.announcer import Announcer
        from weft_kv.sglang.detours import Detours
        from weft_kv.sglang.engine import Engine
        from weft_kv.sglang.linker.rank import Rank
        from weft_kv.sglang.page_names import load_hash
        from weft_kv.sglang.session import Session

        load_hash()
        engine = replace(Engine.of(self._scheduler), window=Tree(self._scheduler.tree_cache).window, repeats=cache.repeats)
        self._config.is_mla_model = cache.repeats > 1
        session = self._session = Session(self._config, settings, cache.pools, engine, ranks, self._observer.weights, Counter())
        announcer = Announcer(self._scheduler, session, self.hooks, self._announce_prefills, names_pairs=False)
        if session.is_first:
            Detours(self._scheduler, session, self.hooks, names_pairs=False)

        def on_request(request: Any, reason: str | None) -> None:
            session.count_request(reason)
            if session.is_first:
                announcer.add_prompt(request)

        self._observer.on_request = on_request
        self.deadline = settings.deadline
        self.rank = Rank(session, engine, cache.pools)
        session.start(self.turn_off)

    def planner(self) -> Planner | None:
        """Return that of the first rank, once it is attached and until weft turns off. For the scheduler's thread."""
        session, rank = self._session, self.rank
        if session is None or rank is None or not session.is_first:
            return None
        if self._planner is None and (access := session.access()) is not None:
            from weft_kv.sglang.linker.planner import Planner

            self._planner = Planner(session, access.client, Tree(self._scheduler.tree_cache), rank.pools)
        return self._planner

    def refresh_weights(self) -> None:
        """The engine is about to compute. Messages since a request's arrival may have changed its weights."""
        if (session := self._session) is not None:
            session.weights.refresh()

    def record_save(self, saved: Saved, *, is_reserved: bool) -> None:
        """The first rank's saves stand for those of all."""
        if (planner := self._planner) is not None:
            planner.backed.budget.record(saved.seconds, saved.stored_bytes, is_reserved=is_reserved)

    def attempt(self, where: str, action: Callable[[], Result]) -> Result | None:
        """Return the result of an action; ``None`` if it has failed."""
        try:
            return action()
        except Exception as error:
            self.turn_off(where, error)
            return None

    def turn_off(self, where: str, error: Exception) -> None:
        """Let the engine go on without weft, and say why."""
        if self._off.acquire(blocking=False):
            self._detach()
            self._listing.report_off(where, error)

    def close(self) -> None:
        """Leave the cluster."""
        self.hooks.remove()
        self._detach()
        self._listing.release()

    def _announce_prefills(self, _client: object, batch: Any) -> None:
        if (planner := self.planner()) is not None:
            planner.announce(batch)

    def _detach(self) -> None:
        session, self._session, self.rank, self._planner = self._session, None, None, None
        if self._observer:
            self._observer.on_request = None
        if session:
            session.close()
