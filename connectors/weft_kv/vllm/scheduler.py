"""The scheduler's half: decides what to load for a request, and which completed blocks to save.

A lookup begins when a request arrives, and pins the blocks that the node has or fetches in time. vLLM's scheduler is told to ask
again until the answer has come, at the deadline at the latest. The amount to load is decided here for all ranks. If a rank fails
to load its part, it reports that, and the engine computes what is missing.

All loads are asynchronous: only the request itself waits for them. vLLM can also have a whole step wait for a load. But if such a
load fails, the step computes with whatever was in the blocks, which other requests may share by then, so that nothing of it may
be saved. On GPUs the request itself goes on from wrong tokens (vllm-project/vllm#49250).
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

from weft_kv.vllm.announcement import Announcement
from weft_kv.vllm.open_orders import OpenOrders
from weft_kv.vllm.orders import LoadOrder, Orders
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.saves import Progress, Saves
from weft_kv.vllm.speed import Speed
from weft_kv.vllm.transfers import PagedPrefix
from weft_kv.vllm.versions import may_load

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.request import Request

    from weft_kv._native import Lookup
    from weft_kv.settings import Settings
    from weft_kv.vllm.orders import SaveOrder
    from weft_kv.vllm.origins import Origin, Origins
    from weft_kv.vllm.plan import Plan
    from weft_kv.vllm.tier_events import TierEvents

EARLY_LOOKUPS_MAX = 64
"""Maximum number of early lookups, before the scheduler asks: a long queue should not pin all of the node's memory."""

LOOKUP_WAIT = 0.001
"""Seconds to wait for a new lookup: a node answers from memory in a fifth of that, and asking again in the next step is slower.
While no request runs, each step waits that long once: else the engine would ask in a busy loop, on a core that the node may need.
"""

PINNED_SECONDS_MAX = 10.0
"""Seconds after which the blocks for a request that still waits for room are unpinned. It looks them up again later."""

LOOKUP_GRACE = 0.5
"""Seconds after its deadline when a lookup without an answer is given up."""


@dataclass(slots=True)
class _PendingLookup:
    lookup: Lookup
    begun: float
    waited: bool = False
    """Whether the scheduler has waited for it once."""


@dataclass(slots=True)
class _Tracked:
    """State of a request."""

    request: Request
    origin: Origin
    progress: Progress
    prefix: Prefix | None = None
    """``None`` until the node has said under which revision blocks are hashed."""
    announcement: Announcement | None = None
    pending: _PendingLookup | None = None
    local: int = 0
    """Tokens that the engine had in its own cache when it last asked."""
    load_preemptions: int | None = None
    """The request's number of preemptions when its last load was ordered."""
    is_pure: bool = False
    """Whether all of its KV in the engine is of its origin. Else none is saved."""
    running: bool = False
    """Whether the engine is computing the request."""
    described: int = 0
    """Leading blocks that were described for KV events."""

    def release_lookup(self) -> None:
        """Unpin the blocks that were looked up."""
        if self.pending is not None:
            self.pending.lookup.release()
            self.pending = None


class SchedulerHalf:
    """The part of the connector in vLLM's scheduler: one for each engine."""

    def __init__(
        self,
        origins: Origins,
        plan: Plan,
        cache: KVCacheManager,
        settings: Settings,
        *,
        may_load: bool,
        lookahead: int = 0,
        events: TierEvents | None = None,
        is_one_of_several: bool = False,
    ) -> None:
        self.client = origins.client
        self.origins = origins
        self.open_orders = OpenOrders(len(plan.ranks))
        self._saves = Saves(origins, plan, cache, self.open_orders)
        self._plan = plan
        self._settings = settings
        self._may_load = may_load
        self._lookahead = lookahead
        self._events = events
        self._is_one_of_several = is_one_of_several
        """Whether the engine has other connectors, such as one that transfers KV from prefill to decode."""
        self._requests: dict[str, _Tracked] = {}
        self._bypassing: set[str] = set()
        """Requests without an origin."""
        self._orders = Orders()
        self._speed = Speed()
        self._off = False
        self._waited_in_step = False
        """Whether this step has waited for a lookup."""

    def on_new_request(self, request: Request) -> None:
        """A request arrives."""
        # NIXL's connector may shorten such a prompt when its turn comes.
        if self._is_one_of_several and request.kv_transfer_params:
            return
        tracked = self._track(request) if self.origins.is_at_hand(request) else None
        if tracked is not None and sum(one.pending is not None for one in self._requests.values()) < EARLY_LOOKUPS_MAX:
            self._begin_lookup(tracked)

    def matched_tokens(self, request: Request, local: int) -> int | None:
        """Count the tokens that can be loaded beyond the ``local`` ones; ``None`` if vLLM has to ask again."""
        tracked = self._track(request)
        if tracked is None:
            return 0
        tracked.local = local
        # vLLM asks again only after a failed load. Another might fail too, and so on.
        has_failed = tracked.load_preemptions == request.num_preemptions
        if has_failed or not may_load(request) or self._is_prefilled(request) or self._prefix(tracked) is None:
            tracked.release_lookup()
            return 0
        if tracked.pending is None:
            self._begin_lookup(tracked)
        pending = tracked.pending
        if pending is None:
            return 0
        if not pending.lookup.done and not self._wait_briefly(pending):
            if time.monotonic() - pending.begun < self._settings.load_deadline + LOOKUP_GRACE:
                return None
            pending.lookup.release()
        found, tokens = len(pending.lookup), self._plan.block_tokens
        loaded = found - self.origins.verifier.due(max(0, found - local // tokens), divisible=not self._plan.tails)
        tracked.progress = Progress(saved=loaded, withheld=range(loaded, found))
        if self._plan.tails and pending.lookup.matched > max(found, local // tokens):
            # An earlier prompt has no tail where this one leaves it. vLLM ends a step at this boundary, and keeps the state.
            request.shared_prefix_boundary = max(request.shared_prefix_boundary, pending.lookup.matched * tokens)
        return max(0, loaded * tokens - local)

    def allocated(self, request: Request, blocks: KVCacheBlocks, tokens: int) -> None:
        """The engine has allocated pages for a request, and expects ``tokens`` tokens to be loaded into them."""
        tracked = self._requests.get(request.request_id)
        if tracked is None:
            return
        tracked.running = tokens == 0
        pending, tracked.pending = tracked.pending, None
        if pending is not None and tokens:
            self._order_load(tracked, pending.lookup, blocks, tokens)
        elif pending is not None:
            pending.lookup.release()
        if pending is not None and (tokens or tracked.progress.withheld):
            self.origins.verifier.count_hit(tokens // self._plan.block_tokens, len(tracked.progress.withheld))
        if not request.num_computed_tokens:
            # With recurrent states, vLLM's own hit may end within a block, of which connectors are not told.
            has_own_hit = tracked.local > 0 or any(group.is_state for group in self._plan.groups)
            tracked.is_pure = self.origins.admit(request, tracked.origin, has_own_hit=has_own_hit)
        if tracked.announcement is None and (prefix := self._prefix(tracked)) is not None:
            tracked.announcement = Announcement.of_prompt(self.client, prefix, is_saved=tracked.is_pure)

    def take_orders(self, scheduled: int) -> Orders:
        """Take the loads that were ordered since the last step. ``scheduled``: tokens that this step computes."""
        orders, self._orders = self._orders, Orders()
        orders.idle = not scheduled and not self._computes
        self._waited_in_step = False
        return orders

    def step_ended(self) -> None:
        """A step has ended: report the engine's speed to the node, which loads no block that is computed sooner."""
        rate = self._speed.ends()
        if rate is not None:
            self.client.computes(rate)

    def saves(self, step: SchedulerOutput) -> list[SaveOrder]:
        """Order the blocks that a step completes to be saved. The step begins now."""
        self._speed.begins(step.total_num_scheduled_tokens)
        self._release_old_lookups()
        if self._off or not step.num_scheduled_tokens:
            return []
        self.origins.step_begins(step.num_scheduled_tokens)
        if self._events is not None:
            self._events.step_begins()
        computed = {new.req_id: new.num_computed_tokens for new in step.scheduled_new_reqs}
        cached = step.scheduled_cached_reqs
        computed |= dict(zip(cached.req_ids, cached.num_computed_tokens, strict=True))
        saves = []
        for request_id, scheduled in step.num_scheduled_tokens.items():
            if (tracked := self._requests.get(request_id)) is None:
                continue
            tracked.is_pure &= self.origins.holds(tracked.request, tracked.origin)
            if tracked.is_pure and (prefix := self._prefix(tracked)) is not None:
                tokens = range(computed[request_id], computed[request_id] + scheduled)
                saves += self._saves.orders(step, prefix, tracked.progress, tokens, tracked.origin.scope)
                if self._events is not None and tracked.progress.saved > tracked.described:
                    self._events.describe(prefix, range(tracked.described, tracked.progress.saved))
                tracked.described = tracked.progress.saved
        return saves

    def finished(self, request: Request) -> None:
        """A request ends."""
        self._bypassing.discard(request.request_id)
        tracked = self._requests.pop(request.request_id, None)
        if tracked is not None:
            tracked.release_lookup()
            if tracked.announcement is not None:
                tracked.announcement.end(tracked.progress.saved)

    def may_load(self, request: Request) -> bool:
        """Whether a request that waits may get blocks from the node."""
        tracked = self._requests.get(request.request_id)
        pending = None if tracked is None else tracked.pending
        return pending is not None and (not pending.lookup.done or len(pending.lookup) > 0)

    def turn_off(self) -> None:
        """Order no more loads and saves. Open orders are finished."""
        self._off = True
        if self._events is not None:
            self._events.turn_off()
        for tracked in self._requests.values():
            tracked.release_lookup()

    def close(self) -> None:
        """Turn off, and leave the cluster."""
        self.turn_off()
        self._requests.clear()
        if self._events is not None:
            self._events.close()
        self.client.close()

    @property
    def _computes(self) -> bool:
        """Whether the engine is computing a request."""
        return any(tracked.running for tracked in self._requests.values())

    def _is_prefilled(self, request: Request) -> bool:
        """Whether another connector gets the whole prompt from a prefill engine. vLLM takes the first hit, even a short one."""
        return self._is_one_of_several and bool((request.kv_transfer_params or {}).get("do_remote_prefill"))

    def _track(self, request: Request) -> _Tracked | None:
        """Return the state of a request that has no KV yet. It begins anew if its origin has changed while it waited."""
        if self._off or request.request_id in self._bypassing:
            return None
        tracked = self._requests.get(request.request_id)
        if tracked is None or not self.origins.holds(request, tracked.origin):
            self.finished(request)
            if (origin := self.origins.of(request)) is None:
                self._bypassing.add(request.request_id)
                return None
            tracked = self._requests[request.request_id] = _Tracked(request, origin, Progress())
        return tracked

    def _prefix(self, tracked: _Tracked) -> Prefix | None:
        """Return the hashes of a request if its blocks can be loaded and stored now."""
        if not self.client.attached or not self.origins.verifier.trusts(tracked.origin.scope):
            return None
        if tracked.prefix is None and (hasher := self.origins.hasher(tracked.origin, tracked.request.cache_salt or "")):
            tracked.prefix = Prefix(tracked.request, hasher, self._plan.block_tokens, tracked.origin.media, self._lookahead)
        return tracked.prefix

    def _begin_lookup(self, tracked: _Tracked) -> None:
        prefix = self._prefix(tracked)
        if self._may_load and prefix is not None and (blocks := prefix.loadable(tracked.request.num_tokens)):
            lookup = self.client.of(prefix.owner).lookup_usable(prefix.first(blocks), self._settings.load_deadline)
            tracked.pending = _PendingLookup(lookup, time.monotonic())

    def _order_load(self, tracked: _Tracked, lookup: Lookup, blocks: KVCacheBlocks, tokens: int) -> None:
        # The request waits for this order. Should the rest raise, it is an order that fails.
        order = LoadOrder(self.open_orders.open(lambda _: lookup.release()), tracked.request.request_id)
        self._orders.loads.append(order)
        tracked.load_preemptions = tracked.request.num_preemptions
        end, rest = divmod(tracked.local + tokens, self._plan.block_tokens)
        if tracked.prefix is not None and not rest:
            order.owner = tracked.prefix.owner
            order.transfers = PagedPrefix(self._plan, tracked.prefix.first(end), blocks.get_block_ids()).to_load(tracked.local)
            order.is_divisible = [group.reach for group in self._plan.groups] == [None]

    def _wait_briefly(self, pending: _PendingLookup) -> bool:
        """Wait for an answer where ``LOOKUP_WAIT`` allows it. Returns whether it has arrived."""
        if pending.waited and (self._waited_in_step or self._computes):
            return False
        pending.waited = self._waited_in_step = True
        return pending.lookup.wait(LOOKUP_WAIT)

    def _release_old_lookups(self) -> None:
        """Unpin blocks that were looked up long ago. While the client is detached, unpin all: the node may need their memory."""
        now, usable = time.monotonic(), self.origins.is_attached
        for tracked in self._requests.values():
            if tracked.pending is not None and (not usable or now - tracked.pending.begun > PINNED_SECONDS_MAX):
                tracked.release_lookup()
