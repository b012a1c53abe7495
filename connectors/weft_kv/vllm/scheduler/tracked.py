"""What the scheduler's half knows of a request, and under which hashes it loads and saves the request's blocks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from weft_kv.vllm.identity.origins import Origin, Origins
from weft_kv.vllm.internals import device_hashes
from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.announcement import Announcement
from weft_kv.vllm.scheduler.borrowing import Borrowing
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
    borrowing: Borrowing | None = None
    """Its search among the blocks of other engines, while that lasts."""
    may_borrow: bool = True
    """It searches only once."""
    borrowed: Prefix | None = None
    """The hashes under which it is about to load, if not under its own."""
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

    def end_borrowing(self) -> None:
        """Have it load only under its own hashes."""
        if self.borrowing is not None:
            self.borrowing.release()
        self.borrowing = self.borrowed = None


class Prefixes:
    """Hashes the requests of one engine, around the blocks that are wrong."""

    def __init__(self, origins: Origins, lookups: Lookups, plan: Plan, hash_tokens: int, lookahead: int) -> None:
        """``hash_tokens``: those of each of vLLM's own hashes. ``lookahead``: see ``Prefix``."""
        self._origins = origins
        self._lookups = lookups
        self._plan = plan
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
            tracked.end_borrowing()
        if tracked.borrowed is not None and not self._origins.verifier.declaration.holds:
            self._lookups.release(request)
            tracked.end_borrowing()
        marks = {}
        if self._origins.verifier.verdicts.wrong and (prefix := self._hashed(tracked)) is not None:
            prefix.hashed(prefix.complete(request.num_tokens))
            marks = {block * self._plan.block_tokens // self._hash_tokens: mark for block, mark in prefix.detours.items()}
        if marks == self._marks.get(request.request_id, {}):
            return False
        self._marks[request.request_id] = marks
        device_hashes.take_detours(request, marks)
        return True

    def is_borrowing(self, tracked: Tracked, own: Prefix, lacking: range, *, is_idle: bool) -> bool:
        """Whether a request needs another turn, to load what other engines have of the blocks that its own hit is ``lacking``."""
        declaration = self._origins.verifier.declaration
        # A wrong block of its own may be the copy of a borrowed one.
        if declaration.holds and tracked.may_borrow and lacking and not own.detours:
            tracked.may_borrow = False
            hashers = self._origins.borrowed_hashers(tracked.origin, tracked.request.cache_salt or "")
            lent = filter(declaration.allows, (own.under(hasher).first(lacking.stop) for hasher in hashers))
            client = self._origins.client.of(own.owner)
            tracked.borrowing = Borrowing(client, [own.first(lacking.stop), *lent], lacking.start, self._lookups.deadline)
        if (borrowing := tracked.borrowing) is None:
            return False
        if not borrowing.is_done(is_idle=is_idle):
            return True
        tracked.borrowing = None
        if borrowing.has_borrowed:
            self._lookups.release(tracked.request)
            tracked.borrowed = own.borrowed(borrowing.hashes)
        return borrowing.has_borrowed

    def finished(self, request: Request) -> None:
        """A request ends."""
        self._marks.pop(request.request_id, None)

    def _hashed(self, tracked: Tracked) -> Prefix | None:
        if tracked.prefix is None and (hasher := self._origins.hasher(tracked.origin, tracked.request.cache_salt or "")):
            verdicts = self._origins.verifier.verdicts
            tracked.prefix = Prefix(tracked.request, hasher, self._plan, tracked.origin.media, self._lookahead, verdicts)
        return tracked.prefix
