"""Tells the node where the tokens of each prompt come from, when vLLM first runs its request: after all loads and failures."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from weft_kv.vllm.scheduler.announcement import tag_of

if TYPE_CHECKING:
    from weft_kv._native import Client
    from weft_kv.vllm.internals.objects import Request, SchedulerOutput


@dataclass(slots=True)
class _Prefill:
    request: Request
    owner: bytes
    loaded: Counter[str] = field(default_factory=Counter)
    seconds: float = 0.0


class Prefills:
    """The requests that have pages, and have not run yet. Like vLLM, this counts none again after a preemption."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._waiting: dict[str, _Prefill] = {}

    def add(self, request: Request, owner: bytes, waited_seconds: float) -> None:
        """A request has got pages. Its wait for their write-back counts like the time of a load."""
        if not request.num_preemptions:
            self._waiting.setdefault(request.request_id, _Prefill(request, owner)).seconds += waited_seconds

    def add_load(self, request: Request, tokens: Counter[str], seconds: float) -> None:
        """A load has brought so many tokens from each tier."""
        if prefill := self._waiting.get(request.request_id):
            prefill.loaded += tokens
            prefill.seconds += seconds

    def announce(self, step: SchedulerOutput) -> None:
        """Announce the requests that a step runs for the first time."""
        for new in step.scheduled_new_reqs:
            if prefill := self._waiting.pop(new.req_id, None):
                # A request that has given its pages back may have lost some of what it had loaded.
                left, loaded = new.num_computed_tokens, {}
                for tier, tokens in prefill.loaded.items():
                    loaded[tier] = min(tokens, left)
                    left -= loaded[tier]
                request, client = prefill.request, self._client.of(prefill.owner) if prefill.owner else self._client
                client.announce_prefill(tag_of(request) or "", request.num_prompt_tokens, left, loaded, prefill.seconds)

    def forget(self, request: Request) -> None:
        """A request ends."""
        self._waiting.pop(request.request_id, None)
