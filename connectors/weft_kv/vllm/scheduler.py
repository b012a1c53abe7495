"""The scheduler's half: follows each request from its lookup, through its load, to the saves of what it computes.

The amount to load is decided here for all ranks. While that is open, vLLM's scheduler is told to ask again.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from functools import partial

from vllm.config import VllmConfig
from vllm.v1.core.kv_cache_manager import KVCacheManager
from vllm.v1.core.sched.output import SchedulerOutput
from vllm.v1.request import Request

from weft_kv.errors import call_all
from weft_kv.settings import Settings
from weft_kv.vllm.admission import Admission
from weft_kv.vllm.announcement import Announcement
from weft_kv.vllm.checks import InlineChecks, ProbeChecks
from weft_kv.vllm.held_pages import HeldPages
from weft_kv.vllm.loads import Loads
from weft_kv.vllm.lookups import Lookups
from weft_kv.vllm.orders import Orders
from weft_kv.vllm.origins import Origins
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.prefills import Prefills
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.probes import Probe, Probes
from weft_kv.vllm.request_queue import RequestQueue
from weft_kv.vllm.saves import Progress, Saves
from weft_kv.vllm.speed import Speed
from weft_kv.vllm.tier_events import TierEvents
from weft_kv.vllm.tracked import Prefixes, Tracked
from weft_kv.vllm.versions import may_load
from weft_kv.vllm.write_backs import WriteBacks

logger = logging.getLogger("vllm.weft")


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
        probes: Probes,
        checks: ProbeChecks | InlineChecks,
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
        self._prefills = Prefills(self.client)
        self.loads = Loads(plan, cache, held, self._prefills)
        self._saves = Saves(origins, plan, cache, held, write_backs.backed)
        self.write_backs = write_backs
        self.probes = probes
        self._checks = checks
        self._deadline = settings.deadline
        hash_tokens, lookahead = cache.block_pool.hash_block_size, config.num_prefill_lookahead_tokens
        self._prefixes = Prefixes(origins, self.lookups, plan.block_tokens, hash_tokens, lookahead)
        self._admission = Admission(config, queue, held.loads)
        self._plan = plan
        self._events = events
        self._is_one_of_several = is_one_of_several
        self._speed = Speed()
        self._requests: dict[str, Tracked] = {}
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
        if tracked is not None:
            self._prefixes.take_detours(tracked)
        if (probe := self.probes.of(request)) is not None:
            self.probes.hide(probe)
        elif tracked is not None and (prefix := self._loadable(tracked)) is not None:
            blocks = prefix.lacking(self.loads.device_tokens(request))
            if not self.loads.brings(prefix, blocks):
                self.lookups.begin_early(prefix, blocks)

    def matched_tokens(self, request: Request, local_tokens: int) -> int | None:
        """Count the tokens that can be loaded beyond those on the device; ``None`` if vLLM has to ask again."""
        if not self._admission.admits(request):
            return None
        self.origins.refresh(self._admission.adapters)
        tracked = self._track(request)
        probe = self.probes.of(request)
        if probe is not None:
            tokens = self._match_probe(probe, tracked, local_tokens)
        elif tracked is not None:
            tokens = None if self._prefixes.take_detours(tracked) else self._match(tracked, local_tokens)
        else:
            tokens = 0
        if tokens is not None and not self.write_backs.has_room(request, local_tokens, tokens):
            tokens = None
            if self.write_backs.is_round_full:
                self._admission.close()
        if tokens is None and probe is not None and not probe.hidden:
            self.probes.hide(probe)
        if tokens is None and not (tracked and tracked.awaits_probe):
            self._admission.defer()
        self._lacks_pages = tokens is not None
        self.held.offer(request if tokens else None)
        return tokens

    def allocated(self, request: Request, tokens: int) -> None:
        """The engine has allocated pages for a request, and expects so many tokens to be loaded into them."""
        self._lacks_pages = False
        if not tokens:
            self.held.release(request)
        tracked = self._requests.get(request.request_id)
        if self.probes.of(request) is None:
            owner = tracked.prefix.owner if tracked and tracked.prefix else b""
            self._prefills.add(request, owner, self.write_backs.take_wait(request))
        if tracked is None:
            return
        found = self.lookups.take(request)
        if found is not None and tracked.prefix is not None:
            if tokens:
                loaded = range(tracked.local_tokens, tracked.local_tokens + tokens)
                tracked.tiers = self.loads.order(tracked.prefix, found, loaded, tracked.note_failed_load)
            tracked.progress.lookup = found.lookup
            tracked.progress.read_lookup()
        if self.probes.of(request) is not None:
            self._due_tokens[request.request_id] = 0
            return
        if found is not None and tracked.prefix is not None and not tracked.is_counted:
            tracked.is_counted = True
            self._checks.sample(self.origins.verifier, tracked.prefix, tracked.local_tokens, tokens)
            if not tokens:
                self.origins.verifier.count_request()
        self._admit(tracked)

    def _admit(self, tracked: Tracked) -> None:
        """Decide whether a request's blocks may be stored, and announce them."""
        request = tracked.request
        if not request.num_computed_tokens:
            # With windows or recurrent states, a request may get cached pages beyond the hit of which connectors are told.
            has_own_hit = tracked.local_tokens > 0 or not self._plan.is_divisible
            tracked.is_cacheable = self.origins.admit(request, tracked.origin, has_own_hit=has_own_hit)
        self._due_tokens[request.request_id] = 0
        if tracked.announcement is None and (prefix := self._prefixes.of(tracked)) is not None:
            tracked.announcement = Announcement.of_prompt(
                self.client, prefix, is_saved=tracked.is_cacheable and self.origins.verifier.may_store
            )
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
            self._prefills.announce(step)
            self._order_saves(step)
        orders = self.held.take_orders()
        orders.idle = not self.queue.running
        return orders

    def step_ended(self) -> None:
        """A step has ended: report the engine's speed to the node, which loads no block that is computed sooner."""
        if (rate := self._speed.ends()) is not None:
            self.client.computes(rate)
            self.held.save_budget.prefill_speed = rate / self._plan.block_tokens * self._plan.ranks[0].slot_bytes
        if self.held.is_overdue:
            logger.warning("weft: the ranks have not reported a load or a save for a minute, so all are ended")
            self.held.end_all(self._deadline)

    def finished(self, request: Request) -> None:
        """A request ends."""
        self.probes.finished(request)
        self._prefixes.finished(request)
        self._prefills.forget(request)
        self._forget(request)

    def _forget(self, request: Request) -> None:
        self.held.release(request)
        self.lookups.release(request)
        self.write_backs.forget(request)
        self._bypassing.discard(request.request_id)
        self._due_tokens.pop(request.request_id, None)
        tracked = self._requests.pop(request.request_id, None)
        if tracked is not None and tracked.announcement is not None:
            tracked.announcement.end(tracked.progress.saved_blocks)

    def give_back(self, grace: float | None = None) -> None:
        """Give the engine all its pages back, and the node its memory, even if a part of that raises.

        Saves and write-backs get ``grace`` seconds each, or ``deadline``. Requests whose load this cancels may have another.
        """
        loading = [self._requests.get(request.request_id) for request in self.held.loads]
        end_all = partial(self.held.end_all, grace or self._deadline)
        call_all([self.probes.abort_all, end_all, self.lookups.release_all, self.write_backs.order_all, end_all])
        for tracked in filter(None, loading):
            tracked.has_failed_load = False

    def turn_off(self) -> None:
        """Forget all requests. From now on, only ``give_back`` and ``close`` are called."""
        self._requests.clear()
        call_all([self.queue.unreserve, self.write_backs.backed.turn_off, *([self._events.turn_off] if self._events else [])])

    def close(self) -> None:
        """Leave the cluster."""
        self.write_backs.recalls.close()
        self.lookups.release_all()
        if self._events is not None:
            self._events.turn_off()
            self._events.close()
        self.client.close()

    def _match_probe(self, probe: Probe, tracked: Tracked | None, local_tokens: int) -> int | None:
        """As ``_match``, for the blocks before those of a probe."""
        self.probes.show(probe)
        if tracked is not None and self._prefixes.take_detours(tracked):
            return None
        prefix = None if tracked is None else self._prefixes.of(tracked)
        if tracked is None or prefix is None or prefix.first(probe.blocks.stop)[-1] != probe.hashes[-1]:
            self.probes.end(probe, has_result=prefix is not None)
            probe.is_cancelled = True
        if probe.is_cancelled or tracked is None or local_tokens > probe.blocks.start * self._plan.block_tokens:
            return None
        tokens = self._match(tracked, local_tokens, probe.blocks.start)
        # Without a state or a window before its blocks, a probe has to begin much earlier.
        longest = (self.origins.verifier.longest + 2) * self._plan.block_tokens
        probe.is_cancelled = probe.is_sample and tokens is not None and probe.request.num_tokens - local_tokens - tokens > longest
        return None if probe.is_cancelled else tokens

    def _match(self, tracked: Tracked, local_tokens: int, end_block: int | None = None) -> int | None:
        request, size, verifier = tracked.request, self._plan.block_tokens, self.origins.verifier
        tracked.local_tokens = local_tokens
        tracked.progress = Progress()
        tracked.awaits_probe = False
        if (prefix := self._loadable(tracked)) is None:
            self.lookups.release(request)
            return 0
        blocks = prefix.lacking(local_tokens)
        if end_block is not None:
            blocks = range(min(blocks.start, end_block), end_block)
        if self.loads.brings(prefix, blocks):
            return None
        if (found := self.lookups.answer(prefix, blocks, is_idle=not self.queue.running)) is None:
            return None
        found_blocks = max(found.found_blocks, blocks.start)
        if end_block is not None:
            return max(0, found_blocks * size - local_tokens)
        loaded_blocks = self._checks.end_of_load(verifier, tracked, prefix, range(blocks.start, found_blocks))
        if loaded_blocks is None:
            tracked.awaits_probe = True
            return None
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

    def _save(self, tracked: Tracked, tokens: range, states: list[tuple[int, int, int]]) -> None:
        request_id, progress, size = tracked.request.request_id, tracked.progress, self._plan.block_tokens
        if (probe := self.probes.of(tracked.request)) is not None:
            self._compare_probe(probe, tracked, tokens)
            return
        tracked.is_cacheable &= self.origins.holds(tracked.request, tracked.origin)
        if tracked.is_cacheable and progress.withheld and tracked.prefix is not None:
            complete = progress.withheld[: max(0, tracked.prefix.complete(tokens.stop) - progress.withheld.start)]
            if due := complete[progress.compared_blocks :]:
                progress.compared_blocks = len(complete)
                self._saves.compare(tracked.prefix, due)
        if not tracked.is_cacheable:
            del self._due_tokens[request_id]
            return
        complete_blocks = tokens.stop // size
        prefix = self._prefixes.of(tracked) if self.origins.verifier.may_store else None
        if prefix is not None:
            complete_blocks = prefix.complete(tokens.stop)
            if not progress.has_run:
                progress.has_run = True
                self._saves.back_hit(prefix, progress, tracked.local_tokens, tracked.origin)
            self._saves.order(prefix, progress, complete_blocks, states, tracked.origin)
            if self._events is not None and progress.saved_blocks > tracked.described_blocks:
                self._events.describe(prefix, range(tracked.described_blocks, progress.saved_blocks))
            tracked.described_blocks = progress.saved_blocks
        self._due_tokens[request_id] = 0 if prefix and progress.lookup is not None else (complete_blocks + 1) * size

    def _compare_probe(self, probe: Probe, tracked: Tracked, tokens: range) -> None:
        """Order the comparison once a step completes a probe's blocks. Another connector may have loaded them instead."""
        has_computed = tracked.progress.has_run or tokens.start <= probe.blocks.start * self._plan.block_tokens
        tracked.progress.has_run = has_computed
        if tracked.prefix is None or not has_computed or not self.origins.holds(tracked.request, tracked.origin):
            del self._due_tokens[tracked.request.request_id]
        elif tracked.prefix.complete(tokens.stop) >= probe.blocks.stop:
            del self._due_tokens[tracked.request.request_id]
            probe.is_compared = True
            self._saves.compare(tracked.prefix, probe.blocks, lambda has_result: self.probes.end(probe, has_result=has_result))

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

    def _loadable(self, tracked: Tracked) -> Prefix | None:
        """Return the hashes of a request if it may load blocks now."""
        request = tracked.request
        # Another connector then gets the whole prompt from a prefill engine. vLLM takes the first hit, even a short one.
        is_prefilled = self._is_one_of_several and (request.kv_transfer_params or {}).get("do_remote_prefill")
        return self._prefixes.of(tracked) if may_load(request) and not is_prefilled and not tracked.has_failed_load else None
