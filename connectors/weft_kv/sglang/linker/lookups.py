"""Asks the node for the pages that follow the device's hit. It pins those that it has, or fetches in time."""

from __future__ import annotations

import time
from typing import Final

from weft_kv._native import Client
from weft_kv.sglang.linker.prompt import Prompt

LOOKUPS_MAX: Final = 64
"""Maximum number of open lookups: a long queue should not pin all of the node's memory. Further requests wait."""

LOOKUP_WAIT: Final = 0.002
"""Seconds to wait for a new lookup, or for an old one while no request runs. If that fails, a step waits for no other."""

PINNED_SECONDS_MAX: Final = 10.0
"""Seconds after which an answered lookup is released: its request was aborted, or waits for room. It begins again later."""


class Lookups:
    """The lookups of an engine's waiting requests."""

    def __init__(self, client: Client, deadline: float) -> None:
        self._client = client
        self._deadline = deadline
        self._since: dict[Prompt, float] = {}
        """When each was last known to have no answer."""
        self._may_wait = True
        self._is_idle = True

    def found(self, prompt: Prompt, lacking: range) -> int | None:
        """Return how many leading pages device and node have together; ``None`` to ask again."""
        lookup, first, is_awaited = prompt.lookup, prompt.looked_up_from, self._is_idle
        # Since a lookup has begun, the device may have lost pages, or got the one at which the node's ended.
        if lookup is None or lacking.start < first or (lookup.done and lacking.start > first + len(lookup)):
            self.release(prompt)
            if len(self._since) >= LOOKUPS_MAX:
                return None if lacking else lacking.start
            blocks, first = prompt.blocks[: lacking.stop], lacking.start
            lookup = self._client.of(prompt.scope.owner).lookup_usable(blocks, self._deadline, skip=first)
            prompt.lookup, prompt.looked_up_from = lookup, first
            self._since[prompt] = time.monotonic()
            is_awaited = True
        if not lacking:
            return lacking.start
        if is_awaited and self._may_wait:
            self._may_wait = lookup.wait(LOOKUP_WAIT)
        if not lookup.done:
            return None
        prompt.matched = first + lookup.matched
        return first + len(lookup)

    def release(self, prompt: Prompt) -> None:
        """Unpin the pages of a prompt."""
        if (lookup := prompt.lookup) is not None:
            prompt.has_gap = lookup.done and self._client.attached and lookup.stored < prompt.looked_up_from
            lookup.release()
            prompt.lookup = None
            del self._since[prompt]

    def release_all(self) -> None:
        """Unpin those of all."""
        for prompt in list(self._since):
            self.release(prompt)

    def begin_step(self, *, is_idle: bool) -> None:
        """Unpin pages that were looked up long ago. While the client is detached, unpin all: the node may need their memory."""
        self._may_wait, self._is_idle = True, is_idle
        now = time.monotonic()
        for prompt, since in list(self._since.items()):
            if prompt.lookup is not None and not prompt.lookup.done:
                self._since[prompt] = now
            elif now > since + PINNED_SECONDS_MAX or not self._client.attached:
                self.release(prompt)
