"""Tells the node where the tokens of each prompt come from, by SGLang's own counts.

SGLang says how many tokens of a request came from its storage, but not which of its calls were for that request. So requests
share the tiers and the time of the latest loads in proportion: sums are right, and single requests may not be.
"""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

import re
import threading
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from weft_kv._native import Client

TAGGED: Final = re.compile(r"(?:weft|resp)_\w*([0-9a-f]{32})", re.ASCII)


def tag_of(request: Any) -> str:
    """Return the router's tag, or nothing. It ends the request's routing key or, for ``/v1/responses``, its ID."""
    names = (getattr(request, "routing_key", None), request.rid)
    found = next(filter(None, (TAGGED.fullmatch(name) for name in names if isinstance(name, str))), None)
    return found[1] if found else ""


class Prefills:
    """What was found and loaded, and has not been counted for a request yet. Safe from any thread."""

    def __init__(self, page_tokens: int) -> None:
        self._page_tokens = page_tokens
        self._lock = threading.Lock()
        self._found: Counter[str] = Counter()
        """Tokens by tier."""
        self._loaded_tokens = 0
        self._seconds = 0.0

    def add_lookup(self, tiers: list[str], seconds: float) -> None:
        """A lookup has found pages in these tiers."""
        with self._lock:
            self._found.update({tier: pages * self._page_tokens for tier, pages in Counter(tiers).items()})
            self._seconds += seconds if tiers else 0

    def add_load(self, pages: int, seconds: float) -> None:
        """Pages were copied."""
        with self._lock:
            self._loaded_tokens += pages * self._page_tokens
            self._seconds += seconds

    def announce(self, client: Client, batch: Any) -> None:
        """Announce the requests of a batch that run for the first time. SGLang's own host memory counts as its device."""
        for request in batch.reqs:
            if not hasattr(request, "weft_counted") and not str(request.rid).startswith("HEALTH_CHECK"):
                request.weft_counted = True
                loaded = min(getattr(request, "cached_tokens_storage", 0), request.cached_tokens)
                tokens = len(request.origin_input_ids)
                client.announce_prefill(tag_of(request), tokens, request.cached_tokens - loaded, *self._take(loaded))

    def _take(self, tokens: int) -> tuple[dict[str, int], float]:
        if not tokens:
            return {}, 0.0
        with self._lock:
            share = tokens / max(tokens, self._loaded_tokens)
            tiers = {tier: found * tokens // self._found.total() for tier, found in self._found.items() if tier != "host"}
            seconds = share * self._seconds
            self._found -= Counter({tier: round(share * found) for tier, found in self._found.items()})
            self._loaded_tokens -= min(tokens, self._loaded_tokens)
            self._seconds -= seconds
        return {"host": tokens - sum(tiers.values()), **tiers}, seconds
