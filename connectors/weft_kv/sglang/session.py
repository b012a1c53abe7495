"""Attaches a rank to its node, and keeps its identity up to date.

Both wait for the other ranks, so they run in a thread of their own. SGLang's scheduler never waits for it.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from weft_kv._native import Client, Identity
from weft_kv.attachment import attach, endpoint_of
from weft_kv.claim import Claim
from weft_kv.settings import Settings
from weft_kv.sglang import configuration, contract
from weft_kv.sglang.agreement import Agreement, Decision
from weft_kv.sglang.comparison import Comparison
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.log import logger
from weft_kv.sglang.pages import Pages, TailPages
from weft_kv.sglang.plan import Group, plan
from weft_kv.sglang.pools import KV, PoolShape, RankShape, shapes_of
from weft_kv.sglang.ranks import Ranks
from weft_kv.sglang.unsupported import UnsupportedError
from weft_kv.sglang.weights import Weights
from weft_kv.verification import Verifier

if TYPE_CHECKING:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig
    from sglang.srt.mem_cache.pool_host import HostKVCache

RANKS_WAIT: Final = 1800.0
"""Seconds after which weft gives up on other ranks. They may need minutes longer to pin their host pools."""

POLL_SECONDS: Final = 0.005
"""Shortest pause between two questions to other ranks. It grows with the wait, up to a second."""


class Access(NamedTuple):
    """What a rank needs to load and store pages."""

    client: Client
    """In the first rank that of the engine, whose lookups the node counts."""
    revision: str | None
    comparison: Comparison
    borrowed: tuple[str | None, ...]
    """The revisions of the engines from which this one borrows."""


class Session:
    """One rank's attachment. Safe from any thread."""

    def __init__(
        self,
        config: HiCacheStorageConfig,
        settings: Settings,
        pools: Mapping[str, HostKVCache],
        engine: Engine,
        ranks: Ranks,
        weights: Weights,
        counts: Counter[str],
    ) -> None:
        contract.check(config)
        self.settings = settings
        self.weights = weights
        self.rank = ranks.rank
        self.is_first = ranks.rank == 0
        self.pages: dict[str, Pages] = {}
        """By pool, once the rank is attached. The pools of a group have the same, and those without bytes have none."""
        self.groups: dict[str, Group] = {}
        """By name, once the rank is attached."""
        self.shapes = shapes_of(config, pools, engine.sources, engine.window)
        self._pools = pools
        self._engine = engine
        self._ranks = ranks
        self._counts = counts
        self._clients: list[Client] = []
        self._condition = threading.Condition()
        self._decision: Decision | None = None
        self._claim: Claim | None = None
        self._comparison: Comparison | None = None
        self._awaited = -1
        """The last epoch whose decision did not come in time. Nobody waits for it again."""
        self._uncounted: Counter[str | None] = Counter()
        self._is_closed = False
        model = contract.model_of(config, engine.arguments, getattr(pools[KV], "storage_format_tag", None), settings)
        ranks.publish("model", model._replace(layout=f"{model.layout}:next1") if engine.names_pairs else model)
        ranks.publish("shape", RankShape(engine.host, self.shapes))
        is_packed = any(getattr(getattr(pool, "dtype", None), "itemsize", 0) == 1 for pool in pools.values())
        self._agreement = Agreement(ranks, engine, configuration.device() if is_packed else {}, settings)

    def start(self, on_error: Callable[[str, Exception], None]) -> None:
        """Attach in the background."""
        threading.Thread(target=self._run, args=[on_error], name="weft-identity", daemon=True).start()

    def access(self, *, wait: bool = True) -> Access | None:
        """Return how the pages in SGLang's cache are named; ``None`` if they must be neither loaded nor stored."""
        with self._condition:
            epoch = self.weights.snapshot.epoch
            if wait and self._awaited != epoch and not self._condition.wait_for(self._current, self.settings.deadline):
                self._awaited = epoch
            decision = self._current()
            if decision is None or self._obstacle(decision) or (comparison := self._comparison) is None:
                return None
            comparison.verifier.verdicts.refresh()
            client = self._clients[0]
            revisions = self._claim.revisions(client) if self._claim else None
            if revisions is None or not comparison.verifier.may_load:
                return None
            borrowed = revisions.borrowed if comparison.verifier.declaration.holds else ()
            return Access(client, revisions.own, comparison, borrowed)

    def may_store(self, revision: str | None) -> bool:
        """Whether new pages belong to this revision, and the engine is trusted. Only the first rank learns that it is not."""
        access = self.access(wait=False)
        return access is not None and access.revision == revision and access.comparison.verifier.may_store

    def count_request(self, reason: str | None) -> None:
        """Count a request if its pages are not shared, for its own reason or that of the engine. Does not wait."""
        if self.is_first:
            with self._condition:
                self._uncounted[reason] += 1
                self._count()

    def close(self) -> None:
        """Leave the node."""
        with self._condition:
            self._is_closed = True
            self._decision = None
        self.weights.has_news.set()
        for client in reversed(self._clients):
            client.close()

    def _current(self) -> Decision | None:
        return self._decision if self._decision and self._decision.epoch == self.weights.snapshot.epoch else None

    def _obstacle(self, decision: Decision) -> str | None:
        if not decision.is_identified:
            return "weights"
        since = self.weights.cached_since
        return "stale_cache" if since is not None and since < decision.changed else None

    def _count(self) -> None:
        if decision := self._current():
            for own in self._uncounted.elements():
                if reason := self._obstacle(decision) or own:
                    self._clients[0].count_unidentified(reason)
            self._uncounted.clear()

    def _run(self, on_error: Callable[[str, Exception], None]) -> None:
        try:
            while decision := self._await_decision():
                with self._condition:
                    if self._is_closed:
                        return
                    self._adopt(decision)
                    self._count()
                    self._condition.notify_all()
                if self._claim is not None:
                    self._claim.settle(self._clients[0], self.settings.deadline)
                self.weights.has_news.wait()
                self.weights.has_news.clear()
        except Exception as error:
            on_error("identifying the engine", error)

    def _await_decision(self) -> Decision | None:
        begun = time.monotonic()
        while not self._is_closed:
            if decision := self._agreement.poll(self.weights.snapshot):
                return decision
            waited = time.monotonic() - begun
            if waited > RANKS_WAIT:
                message = f"other ranks have not identified their weights within {RANKS_WAIT:.0f} s: see their logs"
                raise UnsupportedError(message)
            time.sleep(min(1, POLL_SECONDS + waited / 10))
        return None

    def _adopt(self, decision: Decision) -> None:
        if self._decision is None or self._decision.digest != decision.digest:
            logger.info("weft: identity %s", decision.digest)
            self._claim = self._agreement.claim_of(decision)
            if self._clients:
                self._clients[0].identify(self._claim.first)
            else:
                self._attach(self._claim.first)
            self._comparison = self._new_comparison(borrows=decision.lenders is not None)
        is_new, self._decision = decision != self._decision, decision
        if is_new and self._obstacle(decision) == "stale_cache":
            logger.warning("weft neither loads nor stores until /flush_cache: SGLang's cache may have KV of other weights")

    def _new_comparison(self, *, borrows: bool) -> Comparison:
        block = self.pages[KV]
        verifier = Verifier(self._clients[0], self.settings.verify_share, block.page_size, logger, borrows=borrows)
        return Comparison(verifier, block, self._engine, is_first=self.is_first)

    def _attach(self, identity: Identity) -> None:
        # Every rank has published these before its weights.
        (described,) = self._ranks.collect("model", self._ranks.of_engine[:1]) or []
        published = self._ranks.collect("shape", self._ranks.of_engine) or []
        shapes = [RankShape(host, {name: PoolShape(*shape) for name, shape in pools.items()}) for host, pools in published]
        groups = plan(shapes, self._ranks.tp_size, self._engine.repeats or self._ranks.tp_size, tails=self.settings.tails)
        self.groups = {group.name: group for group in groups}
        rank = self._ranks.rank
        for group in groups:
            pools = [self._pools[name] for name in group.pools if name in self.shapes and self.shapes[name].page_bytes]
            if not pools:
                continue
            if group.tail:
                pages: Pages = TailPages(self.pages[KV], pools, group.slots_of(rank))
            else:
                placement = contract.Model(*described).place(group, groups, shapes, rank)
                pages = Pages(
                    self._connect(group.name, placement, identity),
                    placement,
                    pools,
                    self.settings,
                    self._counts,
                    self._engine.cache_type,
                )
            self.pages |= dict.fromkeys(group.pools, pages)

    def _connect(self, name: str, placement: contract.Placement, identity: Identity) -> Client:
        """Return a client of this rank. The first rank also attaches the engine. A rank's first client has its identity."""
        data_rank = self._engine.data_rank
        if name == KV and self.is_first:
            device_blocks = self._engine.device_tokens // placement.contract.block_tokens
            self._clients.append(attach(self.settings, placement.contract, None, data_rank, identity, device_blocks))
        self._clients.append(
            attach(self.settings, placement.contract, placement.rank, data_rank, None if self._clients else identity)
        )
        endpoint = endpoint_of(self.settings, data_rank)
        logger.info("weft: pool %s of endpoint %s at %s, %r", name, endpoint, self.settings.socket, placement.contract)
        return self._clients[-1]
