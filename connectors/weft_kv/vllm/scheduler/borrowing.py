"""Lets an engine with a declaration load blocks under the hashes of other engines, where its own hit ends.

The request then saves its whole prefix under the engine's own hashes, where the next turn finds it. With a sliding window, it may
lack the pages for that. So a later hit can consist of borrowed blocks, and of the engine's own after them.
"""

from __future__ import annotations

from weft_kv._native import Client, Lookup
from weft_kv.vllm.scheduler.lookups import LOOKUP_WAIT


class Borrowing:
    """Extends the hit of one request, each time by whichever engine has most of the following blocks."""

    def __init__(self, client: Client, sources: list[list[bytes]], found_blocks: int, deadline: float) -> None:
        """``sources``: the hashes of the prompt for each engine. The first are the request's own, of which so many were found."""
        self.hashes = list(sources[0])
        """Those under which each block was found."""
        self._client = client
        self._sources = sources
        self._found_blocks = found_blocks
        self._deadline = deadline
        self._lookups: list[tuple[list[bytes], Lookup]] = []
        self._ask_all_but(sources[0])

    @property
    def has_borrowed(self) -> bool:
        """Whether other engines have added to the hit."""
        return self.hashes != self._sources[0]

    def is_done(self, *, is_idle: bool) -> bool:
        """Take the node's responses. Returns whether the hit is complete."""
        while self._lookups and all(lookup.wait(LOOKUP_WAIT if is_idle else 0) for _, lookup in self._lookups):
            source, lookup = max(self._lookups, key=lambda one: len(one[1]))
            added = slice(self._found_blocks, self._found_blocks + len(lookup))
            self.release()
            if added.stop > added.start:
                self.hashes[added] = source[added]
                self._found_blocks = added.stop
                self._ask_all_but(source)
        return not self._lookups

    def release(self) -> None:
        """End its lookups."""
        for _, lookup in self._lookups:
            lookup.release()
        self._lookups = []

    def _ask_all_but(self, exhausted: list[bytes]) -> None:
        others = [source for source in self._sources if source is not exhausted and len(source) > self._found_blocks]
        self._lookups = [(one, self._client.lookup_usable(one, self._deadline, skip=self._found_blocks)) for one in others]
