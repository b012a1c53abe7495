"""The scheduler's half, in the engine core: passes each request along its path, and gathers the ranks' orders for each step.

``request_path`` tells what happens to a request. ``held_pages`` owns the pages of open orders, and ``write_backs`` saves blocks
before their pages are reused.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from functools import partial

from weft_kv.errors import call_all
from weft_kv.vllm.internals.objects import Request, SchedulerOutput, State
from weft_kv.vllm.internals.request_queue import RequestQueue
from weft_kv.vllm.orders import Orders
from weft_kv.vllm.scheduler.admission import Admission
from weft_kv.vllm.scheduler.held_pages import HeldPages
from weft_kv.vllm.scheduler.paths import HiddenPath, Path
from weft_kv.vllm.scheduler.request_path import RequestPath
from weft_kv.vllm.scheduler.speed import Speed
from weft_kv.vllm.scheduler.tracked import Tracked

logger = logging.getLogger("vllm.weft")


class SchedulerHalf:
    """The part of the connector in vLLM's scheduler: one for each engine."""

    def __init__(
        self, path: RequestPath, hidden: HiddenPath, queue: RequestQueue, held: HeldPages, admission: Admission, deadline: float
    ) -> None:
        self._request_path = path
        self.hidden = hidden
        self.queue = queue
        self.held = held
        self._admission = admission
        self._deadline = deadline
        self.origins = path.origins
        self.client = path.origins.client
        self.hits = path.hits
        self.write_backs = path.write_backs
        self._plan = path.plan
        self._events = path.events
        self._speed = Speed()
        self._requests: dict[str, Tracked] = {}
        self._bypassing: set[str] = set()
        """Requests without an origin."""
        self._due_tokens: dict[str, int] = {}
        """How far each cacheable request has to be computed before it is looked at again."""
        self._lacks_pages = False
        """Whether the last request that had its turn in this step has got no pages."""

    def on_new_request(self, request: Request) -> None:
        """A request arrives."""
        tracked = self._track(request) if self.hits.may_prefetch(request) and self.origins.is_at_hand(request) else None
        if tracked is not None:
            self.hits.prefixes.take_detours(tracked)
        self._path(request).arrives(request, tracked)

    def matched_tokens(self, request: Request, local_tokens: int) -> int | None:
        """Count the tokens that can be loaded beyond those on the device; ``None`` if vLLM has to ask again."""
        if not self._admission.admits(request):
            return None
        self.origins.refresh(self._admission.adapters)
        tracked = self._track(request)
        tokens = self._path(request).match(request, tracked, local_tokens)
        if tokens is not None and not self.write_backs.has_room(request, local_tokens, tokens):
            tokens = None
            if self.write_backs.is_round_full:
                self._admission.close()
        if tokens is None:
            self._path(request).waits(request)
            if not (tracked and tracked.awaits_check):
                self._admission.defer(request)
        self._lacks_pages = tokens is not None
        self.held.offer(request if tokens else None)
        return tokens

    def allocated(self, request: Request, tokens: int) -> None:
        """The engine has allocated pages for a request, and expects so many tokens to be loaded into them."""
        self._lacks_pages = False
        if not tokens:
            self.held.release(request)
        tracked = self._requests.get(request.request_id)
        self._path(request).allocated(request, tracked, tokens)
        if tracked is not None:
            self._due_tokens[request.request_id] = 0

    def tiers(self, request: Request) -> Mapping[str, int]:
        """Return where the tokens of a request's load come from."""
        return self._requests[request.request_id].tiers

    def orders(self, step: SchedulerOutput) -> Orders:
        """Return the orders of a step, which begins now."""
        self._admission.end_step()
        self.hits.lookups.end_step()
        self._speed.begins(step.total_num_scheduled_tokens)
        if self._lacks_pages or (not step.total_num_scheduled_tokens and self.held.loads):
            self.held.need_pages(is_urgent=not step.total_num_scheduled_tokens)
        self._lacks_pages = False
        self.write_backs.order(step.num_scheduled_tokens, step.total_num_scheduled_tokens)
        if step.total_num_scheduled_tokens:
            self._request_path.prefills.announce(step)
            self._order_saves(step)
        orders = self.held.take_orders()
        orders.idle = not self.queue.running
        return orders

    def step_ended(self) -> None:
        """A step has ended: report the engine's speed to the node, which loads no block that is computed sooner."""
        if (rate := self._speed.ends()) is not None:
            self.client.computes(rate)
            self.held.save_budget.prefill_speed = rate / self._plan.block_tokens * self._plan.rank_bytes
        self.held.step_ended()
        if self.held.is_overdue:
            logger.warning("weft: the ranks have not reported a load or a save for a minute, so all are ended")
            self.held.end_all(self._deadline)

    def finished(self, request: Request) -> None:
        """A request ends."""
        self._path(request).finished(request)
        self.hits.prefixes.finished(request)
        self._forget(request)

    def _forget(self, request: Request) -> None:
        self.held.release(request)
        self.held.save_postponed(request)
        self.hits.lookups.release(request)
        self.write_backs.forget(request)
        self._bypassing.discard(request.request_id)
        self._due_tokens.pop(request.request_id, None)
        tracked = self._requests.pop(request.request_id, None)
        if tracked is None:
            return
        tracked.end_borrowing()
        if tracked.announcement is not None:
            tracked.announcement.end(tracked.progress.saved_blocks, tracked.progress.inner_ends)

    def give_back(self, grace: float | None = None) -> None:
        """Give the engine all its pages back, and the node its memory, even if a part of that raises.

        Saves and write-backs get ``grace`` seconds each, or ``deadline``. Requests whose load this cancels may have another.
        """
        loading = [self._requests.get(request.request_id) for request in self.held.loads]
        end_all = partial(self.held.end_all, grace or self._deadline)
        call_all([self.hidden.abort_all, end_all, self.hits.lookups.release_all, self.write_backs.order_all, end_all])
        for tracked in filter(None, loading):
            tracked.has_failed_load = False

    def turn_off(self) -> None:
        """Forget all requests. From now on, only ``give_back`` and ``close`` are called."""
        self._requests.clear()
        call_all([self.queue.unreserve, self.write_backs.backed.turn_off, *([self._events.turn_off] if self._events else [])])

    def close(self) -> None:
        """Leave the cluster."""
        self.write_backs.recalls.close()
        self.hits.lookups.release_all()
        if self._events is not None:
            self._events.turn_off()
            self._events.close()
        self.client.close()

    def _path(self, request: Request) -> Path:
        return self.hidden if self.hidden.has(request) else self._request_path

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
                    self._computes(self._requests[request_id], tokens, states.get(request_id, []))

    def _computes(self, tracked: Tracked, tokens: range, states: list[State]) -> None:
        if (due := self._path(tracked.request).computes(tracked, tokens, states)) is None:
            del self._due_tokens[tracked.request.request_id]
        else:
            self._due_tokens[tracked.request.request_id] = due

    def _track(self, request: Request) -> Tracked | None:
        """Return the state of a request that has no KV yet. It begins anew if its origin has changed while it waited."""
        if request.request_id in self._bypassing:
            return None
        tracked = self._requests.get(request.request_id)
        if tracked is None or not self.origins.holds(request, tracked.origin):
            self._forget(request)
            if (origin := self.origins.of(request)) is None:
                self._bypassing.add(request.request_id)
                return None
            tracked = self._requests[request.request_id] = Tracked(request, origin)
        return tracked
