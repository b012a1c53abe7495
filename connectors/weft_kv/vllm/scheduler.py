"""The scheduler's half: follows each request from its lookup, through its load, to the saves of what it computes.

The amount to load is decided here for all ranks. While that is open, vLLM's scheduler is told to ask again.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from vllm.config import VllmConfig
from vllm.v1.core.kv_cache_manager import KVCacheManager
from vllm.v1.core.sched.output import SchedulerOutput
from vllm.v1.request import Request

from weft_kv.settings import Settings
from weft_kv.vllm.admission import Admission
from weft_kv.vllm.announcement import Announcement
from weft_kv.vllm.held_pages import HeldPages
from weft_kv.vllm.loads import Loads
from weft_kv.vllm.lookups import Lookups
from weft_kv.vllm.orders import Orders
from weft_kv.vllm.origins import Origin, Origins
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.request_queue import RequestQueue
from weft_kv.vllm.saves import Progress, Saves
from weft_kv.vllm.speed import Speed
from weft_kv.vllm.tier_events import TierEvents
from weft_kv.vllm.versions import may_load
from weft_kv.vllm.write_backs import WriteBacks


@dataclass(slots=True)
class _Tracked:
    """State of a request."""

    request: Request
    origin: Origin
    progress: Progress = field(default_factory=Progress)
    prefix: Prefix | None = None
    """``None`` until the node has said under which revision blocks are hashed."""
    announcement: Announcement | None = None
    local_tokens: int = 0
    """What the device had when the engine last asked."""
    tiers: Mapping[str, int] = field(default_factory=Counter)
    """Tokens of its last load."""
    has_failed_load: bool = False
    """Another might fail too, and so on."""
    is_cacheable: bool = False
    """Whether all of its KV in the engine is of its origin. Else none is saved."""
    described_blocks: int = 0
    """Leading blocks that were described for KV events."""

    def note_failed_load(self) -> None:
        """Have the request computed."""
        self.has_failed_load = True


class SchedulerHalf:
    """The part of the connector in vLLM's scheduler: one for each engine."""

    def __init__(
        self,
        config: VllmConfig,
        settings: Settings,
        origins: Origins,
        plan: Plan,
        cache: KVCacheManager,
        queue: RequestQueue,
        held: HeldPages,
        write_backs: WriteBacks,
        events: TierEvents | None,
        *,
        is_one_of_several: bool,
    ) -> None:
        """``is_one_of_several``: the engine has other connectors, such as one that transfers KV from prefill to decode."""
        self.client = origins.client
        self.origins = origins
        self.queue = queue
        self.held = held
        self.lookups = Lookups(self.client, settings.load_deadline, shares_prefixes=plan.is_divisible and cache.enable_caching)
        self.loads = Loads(plan, cache, held)
        self._saves = Saves(origins, plan, cache, held, write_backs.backed)
        self.write_backs = write_backs
        self._admission = Admission(config, queue, held.loads)
        self._plan = plan
        self._lookahead = config.num_prefill_lookahead_tokens
        self._events = events
        self._is_one_of_several = is_one_of_several
        self._speed = Speed()
        self._requests: dict[str, _Tracked] = {}
        self._bypassing: set[str] = set()
        """Requests without an origin."""
        self._due_tokens: dict[str, int] = {}
        """How far each cacheable request has to be computed before it is looked at again."""
        self._lacks_pages = False
        """Whether the last request that had its turn in this step has got no pages."""

    def on_new_request(self, request: Request) -> None:
        """A request arrives: its blocks are fetched while it waits for its turn."""
        # NIXL's connector may shorten such a prompt when its turn comes.
        if self._is_one_of_several and request.kv_transfer_params:
            return
        tracked = self._track(request) if self.lookups.has_room and self.origins.is_at_hand(request) else None
        if tracked is not None and (prefix := self._loadable(tracked)) is not None:
            blocks = prefix.lacking(self.loads.device_tokens(request))
            if not self.loads.brings(prefix, blocks):
                self.lookups.begin_early(prefix, blocks)

    def matched_tokens(self, request: Request, local_tokens: int) -> int | None:
        """Count the tokens that can be loaded beyond those on the device; ``None`` if vLLM has to ask again."""
        if not self._admission.admits(request):
            return None
        self.origins.refresh(self._admission.adapters)
        tracked = self._track(request)
        tokens = 0 if tracked is None else self._match(tracked, local_tokens)
        if tokens is not None and not self.write_backs.has_room(request, local_tokens, tokens):
            tokens = None
        if tokens is None:
            self._admission.defer()
        self._lacks_pages = tokens is not None
        self.held.offer(request if tokens else None)
        return tokens

    def allocated(self, request: Request, tokens: int) -> None:
        """The engine has allocated pages for a request, and expects so many tokens to be loaded into them."""
        self._lacks_pages = False
        if not tokens:
            self.held.release(request)
        if (tracked := self._requests.get(request.request_id)) is None:
            return
        found = self.lookups.take(request)
        if found is not None and tracked.prefix is not None:
            if tokens:
                loaded = range(tracked.local_tokens, tracked.local_tokens + tokens)
                tracked.tiers = self.loads.order(tracked.prefix, found, loaded, tracked.note_failed_load)
            tracked.progress.lookup = found.lookup
            tracked.progress.read_lookup()
            if tokens or tracked.progress.withheld:
                self.origins.verifier.count_hit(tokens // self._plan.block_tokens, len(tracked.progress.withheld))
        if not request.num_computed_tokens:
            # With windows or recurrent states, a request may get cached pages beyond the hit of which connectors are told.
            has_own_hit = tracked.local_tokens > 0 or not self._plan.is_divisible
            tracked.is_cacheable = self.origins.admit(request, tracked.origin, has_own_hit=has_own_hit)
        self._due_tokens[request.request_id] = 0
        if tracked.announcement is None and (prefix := self._prefix(tracked)) is not None:
            tracked.announcement = Announcement.of_prompt(self.client, prefix, is_saved=tracked.is_cacheable)
        tracked.progress.fills_gap |= tracked.announcement is not None

    def tiers(self, request: Request) -> Mapping[str, int]:
        """Return where the tokens of a request's load come from."""
        return self._requests[request.request_id].tiers

    def orders(self, step: SchedulerOutput) -> Orders:
        """Return the orders of a step, which begins now."""
        self._admission.end_step()
        self.lookups.end_step()
        self._speed.begins(step.total_num_scheduled_tokens)
        if self._lacks_pages or (not step.total_num_scheduled_tokens and self.held.loads):
            self.held.need_pages()
        self._lacks_pages = False
        self.write_backs.order(step.num_scheduled_tokens, step.total_num_scheduled_tokens)
        if step.total_num_scheduled_tokens:
            self._order_saves(step)
        orders = self.held.take_orders()
        orders.idle = not self.queue.running
        return orders

    def step_ended(self) -> None:
        """A step has ended: report the engine's speed to the node, which loads no block that is computed sooner."""
        if (rate := self._speed.ends()) is not None:
            self.client.computes(rate)
        if self.held.is_overdue:
            self.held.end_all()

    def finished(self, request: Request) -> None:
        """A request ends."""
        self.held.release(request)
        self.lookups.release(request)
        self.write_backs.forget(request)
        self._bypassing.discard(request.request_id)
        self._due_tokens.pop(request.request_id, None)
        tracked = self._requests.pop(request.request_id, None)
        if tracked is not None and tracked.announcement is not None:
            tracked.announcement.end(tracked.progress.saved_blocks)

    def give_back(self) -> None:
        """Give the engine all its pages back, and the node its memory. Requests whose load this cancels may have another."""
        loading = [self._requests.get(request.request_id) for request in self.held.loads]
        self.held.end_all()
        self.lookups.release_all()
        self.write_backs.order_all()
        self.held.end_all()
        for tracked in filter(None, loading):
            tracked.has_failed_load = False

    def turn_off(self) -> None:
        """Forget all requests. From now on, only ``give_back`` and ``close`` are called."""
        self.queue.unreserve()
        self._requests.clear()
        self.write_backs.backed.turn_off()
        if self._events is not None:
            self._events.turn_off()

    def close(self) -> None:
        """Leave the cluster."""
        self.write_backs.recalls.close()
        self.lookups.release_all()
        if self._events is not None:
            self._events.turn_off()
            self._events.close()
        self.client.close()

    def _match(self, tracked: _Tracked, local_tokens: int) -> int | None:
        request, size = tracked.request, self._plan.block_tokens
        tracked.local_tokens = local_tokens
        tracked.progress = Progress()
        if (prefix := self._loadable(tracked)) is None:
            self.lookups.release(request)
            return 0
        blocks = prefix.lacking(local_tokens)
        if self.loads.brings(prefix, blocks):
            return None
        if (found := self.lookups.answer(prefix, blocks, is_idle=not self.queue.running)) is None:
            return None
        found_blocks = max(found.found_blocks, blocks.start)
        loaded_blocks = found_blocks - self.origins.verifier.due(found_blocks - blocks.start, divisible=not self._plan.tails)
        tracked.progress = Progress(loaded_blocks, range(loaded_blocks, found_blocks))
        if self._plan.tails and (matched_blocks := found.first_block + found.lookup.matched) > found_blocks:
            # An earlier prompt has no tail where this one leaves it. vLLM ends a step at this boundary, and keeps the state.
            request.shared_prefix_boundary = max(request.shared_prefix_boundary, matched_blocks * size)
        return max(0, loaded_blocks * size - local_tokens)

    def _order_saves(self, step: SchedulerOutput) -> None:
        """Order the blocks that a step completes to be saved. Each request that completes none costs one comparison."""
        scheduled, cached = step.num_scheduled_tokens, step.scheduled_cached_reqs
        if self.origins.step_begins(scheduled):
            self._due_tokens = dict.fromkeys(self._due_tokens, 0)
        if self._events is not None:
            self._events.step_begins()
        due_tokens, states = self._due_tokens, step.kv_connector_block_state.boundary_state_offloads
        for request_id in states:
            if request_id in due_tokens:
                due_tokens[request_id] = 0
        new = [(one.req_id, one.num_computed_tokens) for one in step.scheduled_new_reqs]
        for requests in (zip(cached.req_ids, cached.num_computed_tokens, strict=True), new):
            for request_id, computed in requests:
                if computed + scheduled[request_id] >= due_tokens.get(request_id, math.inf):
                    tokens = range(computed, computed + scheduled[request_id])
                    self._save(self._requests[request_id], tokens, states.get(request_id, []))

    def _save(self, tracked: _Tracked, tokens: range, states: list[tuple[int, int, int]]) -> None:
        request_id, progress, size = tracked.request.request_id, tracked.progress, self._plan.block_tokens
        tracked.is_cacheable &= self.origins.holds(tracked.request, tracked.origin)
        if not tracked.is_cacheable:
            del self._due_tokens[request_id]
            return
        complete_blocks = tokens.stop // size
        if (prefix := self._prefix(tracked)) is not None:
            complete_blocks = prefix.complete(tokens.stop)
            if not progress.has_run:
                progress.has_run = True
                self._saves.back_hit(prefix, progress, tracked.local_tokens, tracked.origin)
            self._saves.order(prefix, progress, complete_blocks, states, tracked.origin)
            if self._events is not None and progress.saved_blocks > tracked.described_blocks:
                self._events.describe(prefix, range(tracked.described_blocks, progress.saved_blocks))
            tracked.described_blocks = progress.saved_blocks
        self._due_tokens[request_id] = 0 if prefix and progress.lookup is not None else (complete_blocks + 1) * size

    def _track(self, request: Request) -> _Tracked | None:
        """Return the state of a request that has no KV yet. It begins anew if its origin has changed while it waited."""
        if request.request_id in self._bypassing:
            return None
        tracked = self._requests.get(request.request_id)
        if tracked is None or not self.origins.holds(request, tracked.origin):
            self.finished(request)
            if (origin := self.origins.of(request)) is None:
                self._bypassing.add(request.request_id)
                return None
            tracked = self._requests[request.request_id] = _Tracked(request, origin)
        return tracked

    def _loadable(self, tracked: _Tracked) -> Prefix | None:
        """Return the hashes of a request if it may load blocks now."""
        request = tracked.request
        # Another connector then gets the whole prompt from a prefill engine. vLLM takes the first hit, even a short one.
        is_prefilled = self._is_one_of_several and (request.kv_transfer_params or {}).get("do_remote_prefill")
        return self._prefix(tracked) if may_load(request) and not is_prefilled and not tracked.has_failed_load else None

    def _prefix(self, tracked: _Tracked) -> Prefix | None:
        """Return the hashes of a request if its blocks can be loaded and stored now."""
        if not self.client.attached or not self.origins.verifier.trusts(tracked.origin.scope):
            return None
        if tracked.prefix is None and (hasher := self.origins.hasher(tracked.origin, tracked.request.cache_salt or "")):
            tracked.prefix = Prefix(tracked.request, hasher, self._plan.block_tokens, tracked.origin.media, self._lookahead)
        return tracked.prefix
