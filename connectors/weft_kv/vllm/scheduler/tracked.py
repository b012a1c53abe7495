"""What the scheduler's half knows of a request, and under which hashes it loads and saves the request's blocks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from weft_kv.vllm.identity.origins import Origin, Origins
from weft_kv.vllm.internals import device_hashes
from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.scheduler.announcement import Announcement
from weft_kv.vllm.scheduler.lookups import Lookups
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.saves import Progress


@dataclass(slots=True)
class Tracked:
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
    awaits_check: bool = False
    """Whether it waits for a check of its blocks, which may need its place in the batch."""
    shortened_hit: tuple[range, int] | None = None
    """Blocks that the node has for it, and where their load ends, so that the rest can be checked without a probe."""
    is_counted: bool = False
    """Whether it was counted among those that depend on its hit."""

    def note_failed_load(self) -> None:
        """Have the request computed."""
        self.has_failed_load = True


class Prefixes:
    """Hashes the requests of one engine, around the blocks that are wrong."""

    def __init__(self, origins: Origins, lookups: Lookups, block_tokens: int, hash_tokens: int, lookahead: int) -> None:
        """``hash_tokens``: those of each of vLLM's own hashes. ``lookahead``: see ``Prefix``."""
        self._origins = origins
        self._lookups = lookups
        self._block_tokens = block_tokens
        self._hash_tokens = hash_tokens
        self._lookahead = lookahead
        self._marks: dict[str, dict[int, bytes]] = {}
        """What was mixed into vLLM's own hashes of a request."""

    def of(self, tracked: Tracked) -> Prefix | None:
        """Return the hashes of a request if its blocks can be loaded and stored now."""
        return self._hashed(tracked) if self._origins.client.attached and self._origins.verifier.may_load else None

    def take_detours(self, tracked: Tracked) -> bool:
        """Hash a request without pages around the wrong blocks, also for the device. Returns whether that changes its hit."""
        request = tracked.request
        if tracked.prefix is not None and not tracked.prefix.is_current:
            self._lookups.release(request)
            tracked.prefix = None
        marks = {}
        if self._origins.verifier.verdicts.wrong and (prefix := self._hashed(tracked)) is not None:
            prefix.hashed(prefix.complete(request.num_tokens))
            marks = {block * self._block_tokens // self._hash_tokens: mark for block, mark in prefix.detours.items()}
        if marks == self._marks.get(request.request_id, {}):
            return False
        self._marks[request.request_id] = marks
        device_hashes.take_detours(request, marks)
        return True

    def finished(self, request: Request) -> None:
        """A request ends."""
        self._marks.pop(request.request_id, None)

    def _hashed(self, tracked: Tracked) -> Prefix | None:
        if tracked.prefix is None and (hasher := self._origins.hasher(tracked.origin, tracked.request.cache_salt or "")):
            verdicts = self._origins.verifier.verdicts
            tracked.prefix = Prefix(tracked.request, hasher, self._block_tokens, tracked.origin.media, self._lookahead, verdicts)
        return tracked.prefix
