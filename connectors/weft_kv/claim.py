"""Tells the node an engine's identity, and learns under which revisions its blocks are hashed.

An identity may inherit the revision of an earlier release, which only the node knows. An engine with a declaration needs that of
the engines from which it borrows. So it first states their identity, and then its own.
"""

from __future__ import annotations

import threading
import time
from typing import Final, NamedTuple

from weft_kv._native import Client, Identity

POLL_SECONDS: Final = 0.005
"""Pause between two looks for the node's response."""


class Revisions(NamedTuple):
    """Those of one engine. ``None`` stands for that of its contract."""

    own: str | None
    borrowed: tuple[str | None, ...] = ()
    """It only loads under these."""


class Lenders(NamedTuple):
    """The engines whose settings another one has declared as its own."""

    plain: Identity
    declared: str
    """Digest of those that have a declaration themselves."""


class Claim:
    """The claim of one client to one identity. Safe from any thread."""

    def __init__(self, own: Identity, digest: str, lenders: Lenders | None) -> None:
        """``digest``: that of ``own``, which a private identity does not show."""
        self.first = lenders.plain if lenders else own
        """What the client has to be identified with."""
        self._own = own
        self._digest = digest
        self._unanswered = lenders
        self._borrowed: tuple[str | None, ...] = ()
        self._lock = threading.Lock()

    def revisions(self, client: Client) -> Revisions | None:
        """Return them, once the node has responded."""
        with self._lock:
            if (inherits := client.inherits) is None:
                return None
            if (lenders := self._unanswered) is None:
                return Revisions(None if inherits else client.inherited or self._digest, self._borrowed)
            self._borrowed = (None if inherits else client.inherited or lenders.plain.digest, lenders.declared)
            self._unanswered = None
            client.identify(self._own)
            return None

    def settle(self, client: Client, seconds: float) -> None:
        """Wait at most so long until the engine's own identity is stated, so that its first request need not do that."""
        until = time.monotonic() + seconds
        while self._unanswered is not None and self.revisions(client) is None and time.monotonic() < until:
            time.sleep(POLL_SECONDS)
