"""The path of a client's request: from its lookup, through its load, to the saves of what it computes."""

from __future__ import annotations

from dataclasses import dataclass

from weft_kv.vllm.identity.origins import Origins
from weft_kv.vllm.internals.kv_cache import keep_tail
from weft_kv.vllm.internals.objects import Request, State
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.announcement import Announcement
from weft_kv.vllm.scheduler.hits import Hits
from weft_kv.vllm.scheduler.paths import Checks
from weft_kv.vllm.scheduler.prefills import Prefills
from weft_kv.vllm.scheduler.saves import Progress, Saves
from weft_kv.vllm.scheduler.tier_events import TierEvents
from weft_kv.vllm.scheduler.tracked import Tracked
from weft_kv.vllm.scheduler.write_backs import WriteBacks


@dataclass(frozen=True, slots=True)
class RequestPath:
    """A ``Path``. It decides for all ranks how much is loaded."""

    origins: Origins
    plan: Plan
    hits: Hits
    saves: Saves
    write_backs: WriteBacks
    prefills: Prefills
    checks: Checks
    events: TierEvents | None

    def arrives(self, _request: Request, tracked: Tracked | None) -> None:
        """Have its blocks fetched while it waits for its turn."""
        if tracked is not None:
            self.hits.prefetch(tracked)

    def match(self, request: Request, tracked: Tracked | None, local_tokens: int) -> int | None:
        """Count the tokens to load: all that the node has, unless a check holds some back."""
        if tracked is not None and self.hits.prefixes.take_detours(tracked):
            return None
        if tracked is None or (prefix := self.hits.begin_turn(tracked, local_tokens)) is None:
            return 0
        blocks = prefix.lacking(local_tokens)
        if (found := self.hits.find(prefix, blocks, may_end_inside=True)) is None:
            return None
        found_blocks = max(found.found_blocks, blocks.start)
        if self.hits.prefixes.is_borrowing(
            tracked, prefix, range(found_blocks, blocks.stop), is_idle=not self.hits.queue.running
        ):
            return None
        loaded_blocks = self.checks.end_of_load(self.origins.verifier, tracked, prefix, range(blocks.start, found_blocks))
        if loaded_blocks is None:
            tracked.awaits_check = True
            return None
        tracked.progress = Progress(loaded_blocks, range(loaded_blocks, found_blocks))
        loaded_tokens = loaded_blocks * self.plan.block_tokens
        if found.lookup.inner_end and loaded_blocks == found.found_blocks and not self.origins.verifier.checks_all:
            loaded_tokens = found.lookup.inner_end
        # A request keeps one further tail. If vLLM has chosen a branch of the device's prompts, the running ones need that.
        has_branch = request.shared_prefix_boundary > max(local_tokens, loaded_tokens)
        if self.plan.tails and not has_branch and (matched_blocks := found.first_block + found.lookup.matched) > found_blocks:
            # An earlier prompt has no tail where this one leaves it.
            keep_tail(request, matched_blocks * self.plan.block_tokens)
        return max(0, loaded_tokens - local_tokens)

    def waits(self, request: Request) -> None:
        """Its lookup stays for the next turn."""

    def allocated(self, request: Request, tracked: Tracked | None, tokens: int) -> None:
        """Order its load, and tell the node of it."""
        owner = tracked.prefix.owner if tracked and tracked.prefix else b""
        self.prefills.add(request, owner, self.write_backs.take_wait(request))
        if tracked is None:
            return
        prefix = self.hits.load(tracked, tokens)
        if prefix is not None and not tracked.is_counted:
            tracked.is_counted = True
            self.checks.sample(self.origins.verifier, prefix, tracked.local_tokens, tokens)
        self._admit(tracked)

    def computes(self, tracked: Tracked, tokens: range, states: list[State]) -> int | None:
        """Order the blocks that the step completes to be saved. The next call is due with the next block."""
        tracked.is_cacheable &= self.origins.holds(tracked.request, tracked.origin)
        if not tracked.is_cacheable:
            return None
        progress, size = tracked.progress, self.plan.block_tokens
        if progress.withheld and tracked.prefix is not None:
            self.saves.compare_withheld(tracked.prefix, progress, tracked.prefix.complete(tokens.stop))
        if not self.origins.may_store or (prefix := self.hits.prefixes.of(tracked)) is None:
            return (tokens.stop // size + 1) * size
        complete_blocks = prefix.complete(tokens.stop)
        if not progress.has_run:
            progress.has_run = True
            self.saves.back_hit(prefix, progress, tracked.local_tokens, tracked.origin)
        self.saves.order(prefix, progress, complete_blocks, states, tracked.origin)
        if self.plan.unit:
            self.saves.order_inner_ends(prefix, progress, prefix.final(tokens.stop), states)
        if self.events is not None and progress.saved_blocks > tracked.described_blocks:
            self.events.describe(prefix, range(tracked.described_blocks, progress.saved_blocks))
        tracked.described_blocks = progress.saved_blocks
        return 0 if progress.lookup is not None else (complete_blocks + 1) * size

    def finished(self, request: Request) -> None:
        """One that has never run is not reported."""
        self.prefills.forget(request)

    def _admit(self, tracked: Tracked) -> None:
        """Decide whether a request's blocks may be stored, and announce them."""
        if not tracked.request.num_computed_tokens:
            # With windows or recurrent states, a request may get cached pages beyond the hit of which connectors are told.
            has_own_hit = tracked.local_tokens > 0 or not self.plan.is_divisible
            tracked.is_cacheable = self.origins.admit(tracked.request, tracked.origin, has_own_hit=has_own_hit)
        if tracked.announcement is None and (prefix := self.hits.prefixes.of(tracked)) is not None:
            is_saved = tracked.is_cacheable and self.origins.may_store
            tracked.announcement = Announcement.of_prompt(self.origins.client, prefix, is_saved=is_saved)
        tracked.progress.fills_gap |= tracked.announcement is not None
