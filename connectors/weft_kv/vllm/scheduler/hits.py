"""Finds the blocks that the node has for a request, and has them loaded once it has pages."""

from __future__ import annotations

from dataclasses import dataclass

from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.internals.request_queue import RequestQueue
from weft_kv.vllm.internals.versions import may_load
from weft_kv.vllm.scheduler.loads import Loads
from weft_kv.vllm.scheduler.lookups import Lookups, PromptLookup
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.saves import Progress
from weft_kv.vllm.scheduler.tracked import Prefixes, Tracked


@dataclass(frozen=True, slots=True)
class Hits:
    """The hits of one engine."""

    prefixes: Prefixes
    lookups: Lookups
    loads: Loads
    cache: KvCache
    queue: RequestQueue
    has_other_connectors: bool
    """Such as one that transfers KV from prefill to decode."""

    def may_prefetch(self, request: Request) -> bool:
        """Whether a request may be looked up before its turn. NIXL's connector may still shorten a prompt with parameters."""
        return self.lookups.has_room and not (self.has_other_connectors and request.kv_transfer_params)

    def prefetch(self, tracked: Tracked) -> None:
        """Have the node fetch what the device probably lacks."""
        if (prefix := self._loadable(tracked)) is not None:
            local_tokens = self.cache.estimate_hit(tracked.request)
            blocks = prefix.lacking(local_tokens)
            if not self.loads.brings(prefix, blocks):
                self.lookups.begin_early(prefix, blocks, local_tokens if prefix.has_inner_ends else None)

    def begin_turn(self, tracked: Tracked, local_tokens: int) -> Prefix | None:
        """Forget a request's earlier turns. Returns its hashes if it may load blocks now."""
        tracked.local_tokens = local_tokens
        tracked.progress = Progress()
        tracked.awaits_check = False
        if (prefix := self._loadable(tracked)) is None:
            self.lookups.release(tracked.request)
            tracked.end_borrowing()
        return tracked.borrowed or prefix

    def find(self, prefix: Prefix, blocks: range, *, may_end_inside: bool = False) -> PromptLookup | None:
        """Return what the node has of these blocks; ``None`` until it has responded, and while another request loads them."""
        if self.loads.brings(prefix, blocks):
            return None
        # vLLM tells connectors only of the device's whole blocks.
        had_tokens = self.cache.estimate_hit(prefix.request) if may_end_inside and prefix.has_inner_ends else None
        return self.lookups.answer(prefix, blocks, had_tokens, is_idle=not self.queue.running)

    def load(self, tracked: Tracked, tokens: int) -> Prefix | None:
        """Load so many tokens of what was found, which may be none. Returns the request's hashes if it was looked up."""
        found = self.lookups.take(tracked.request)
        if found is None or tracked.prefix is None:
            return None
        if tokens:
            loaded = range(tracked.local_tokens, tracked.local_tokens + tokens)
            tracked.tiers = self.loads.order(tracked.borrowed or tracked.prefix, found, loaded, tracked.note_failed_load)
        if tracked.borrowed is None:
            tracked.progress.lookup = found.lookup
            tracked.progress.read_lookup()
        else:
            tracked.progress.note_borrowed(tracked.borrowed)
            tracked.end_borrowing()
        return tracked.prefix

    def _loadable(self, tracked: Tracked) -> Prefix | None:
        request = tracked.request
        # Another connector then gets the whole prompt from a prefill engine. vLLM takes the first hit, even a short one.
        is_prefilled = self.has_other_connectors and (request.kv_transfer_params or {}).get("do_remote_prefill")
        return self.prefixes.of(tracked) if may_load(request) and not is_prefilled and not tracked.has_failed_load else None
