"""Asks the node for the blocks of a prompt that follow the device's hit. It pins those that it has, or fetches in time."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass
from typing import Final

from weft_kv._native import Client, Lookup
from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.scheduler.prefix import Prefix

EARLY_LOOKUPS_MAX: Final = 64
"""Maximum number of lookups before their request's turn: a long queue should not pin all of the node's memory."""

LOOKUP_WAIT: Final = 0.001
"""Seconds to wait for a new lookup: a node answers from memory in a fifth of that, and asking again in the next step is slower.
Once that was not enough, a step waits for no other. While no request runs, it also waits for an old one: else the engine would
ask in a busy loop, on a core that the node may need.
"""

PINNED_SECONDS_MAX: Final = 10.0
"""Seconds after which an answered lookup for a request that still waits for room is released. It begins again later."""


@dataclass(slots=True)
class PromptLookup:
    """The lookup of a prompt from one of its blocks on."""

    lookup: Lookup
    first_block: int
    key: bytes
    """The same for lookups of which only one is needed at a time."""
    since: float
    """When it was last known to have no answer."""
    had_tokens: int | None
    """What the device had, if the hit may end inside a block."""
    was_awaited: bool = False

    @property
    def found_blocks(self) -> int:
        """Full blocks of the prefix that device and node have together."""
        return self.first_block + len(self.lookup) - (self.lookup.inner_end is not None)

    def is_outdated(self, blocks: range, had_tokens: int | None) -> bool:
        """Whether the device has since lost blocks, or got the one at which the node's ended."""
        has_lost = blocks.start < self.first_block or (had_tokens or 0) < (self.had_tokens or 0)
        return has_lost or (self.lookup.done and blocks.start > self.found_blocks)


class Lookups:
    """The lookups of an engine's waiting requests."""

    def __init__(self, client: Client, deadline: float, *, shares_prefixes: bool) -> None:
        """``shares_prefixes``: a request finds any part of another's prefix on the device, not only the whole."""
        self._client = client
        self.deadline = deadline
        self._shares_prefixes = shares_prefixes
        self._pending: dict[Request, PromptLookup] = {}
        self._keys: Counter[bytes] = Counter()
        """Of those."""
        self._awaited: set[bytes] = set()
        """Keys of the lookups for which this step has put off a request."""
        self._may_wait = True

    @property
    def has_room(self) -> bool:
        """Whether another lookup may begin before its request's turn."""
        return len(self._pending) < EARLY_LOOKUPS_MAX

    def begin_early(self, prefix: Prefix, blocks: range, had_tokens: int | None) -> None:
        """Look up these blocks, unless an earlier request will bring them to the device. ``had_tokens``: see ``answer``."""
        if not (key := self._key(prefix, blocks, had_tokens)) or key not in self._keys:
            self._begin(prefix, blocks, had_tokens, key)

    def answer(self, prefix: Prefix, blocks: range, had_tokens: int | None, *, is_idle: bool) -> PromptLookup | None:
        """Return the answered lookup of these blocks, or ``None`` to ask again. If nothing is lacking, no answer is waited for.

        With the device's ``had_tokens``, the hit may also end inside a block, beyond these.
        """
        pending, key = self._pending.get(prefix.request), self._key(prefix, blocks, had_tokens)
        if pending is None or pending.is_outdated(blocks, had_tokens):
            self.release(prefix.request)
            if key and key in self._awaited:
                return None
            pending = self._begin(prefix, blocks, had_tokens, key)
        if not key or pending.lookup.done:
            return pending
        if self._may_wait and (is_idle or not pending.was_awaited):
            pending.was_awaited = True
            self._may_wait = pending.lookup.wait(LOOKUP_WAIT)
        if pending.lookup.done:
            return pending
        self._awaited.add(pending.key)
        return None

    def may_hit(self, request: Request) -> bool:
        """Whether a request has a lookup that is not known to be a miss."""
        pending = self._pending.get(request)
        return pending is not None and (not pending.lookup.done or len(pending.lookup) > 0)

    def take(self, request: Request) -> PromptLookup | None:
        """Hand over the lookup of a request."""
        if (pending := self._pending.pop(request, None)) is not None:
            self._keys[pending.key] -= 1
            if not self._keys[pending.key]:
                del self._keys[pending.key]
        return pending

    def release(self, request: Request) -> None:
        """Unpin the blocks that were looked up for a request."""
        if (pending := self.take(request)) is not None:
            pending.lookup.release()

    def release_all(self) -> None:
        """Unpin the blocks of all requests."""
        for request in list(self._pending):
            self.release(request)

    def end_step(self) -> None:
        """Unpin blocks that were looked up long ago. While the client is detached, unpin all: the node may need their memory."""
        self._awaited.clear()
        self._may_wait = True
        if not self._pending:
            return
        now, is_attached = time.monotonic(), self._client.attached
        for request, pending in list(self._pending.items()):
            if not pending.lookup.done:
                pending.since = now
            if not is_attached or now > pending.since + PINNED_SECONDS_MAX:
                self.release(request)

    def _begin(self, prefix: Prefix, blocks: range, had_tokens: int | None, key: bytes) -> PromptLookup:
        client, hashes = self._client.of(prefix.owner), prefix.first(blocks.stop)
        if had_tokens is None:
            lookup = client.lookup_usable(hashes, self.deadline, skip=blocks.start)
        else:
            lookup = client.lookup_within(
                hashes, self.deadline, skip=blocks.start, ends=prefix.inner_ends(), had_tokens=had_tokens
            )
        pending = PromptLookup(lookup, blocks.start, key, time.monotonic(), had_tokens)
        self._pending[prefix.request] = pending
        self._keys[pending.key] += 1
        return pending

    def _key(self, prefix: Prefix, blocks: range, had_tokens: int | None) -> bytes:
        """Return nothing if the device lacks nothing that could be loaded."""
        if blocks:
            return prefix.hashed(blocks.stop)[blocks[0 if self._shares_prefixes else -1]]
        return b"" if had_tokens is None else prefix.inner_end_beyond(had_tokens) or b""
