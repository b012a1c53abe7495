"""Decides when an engine computes blocks that it could have loaded, to compare both, and what follows from a mismatch.

Every loaded token earns ``verify_share`` of a token to verify. Only the first verification is not earned, so that it comes soon;
the loads after it pay it back.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Hashable
from typing import Final

from weft_kv._native import Client

FIRST_HIT: Final = 8
"""Number of the hit whose last block is verified first. Those who try weft with a few prompts see whole hits."""

TOKENS_MAX: Final = 2048
"""Of a longer hit only the end is computed, so that no request is delayed by more than about one step."""

SCOPES_MAX: Final = 256
"""Maximum number of distrusted scopes. Beyond that, all blocks are distrusted."""


class Verifier:
    """The verifications of one engine under one revision. Safe from any thread.

    A scope is what blocks depend on besides the revision, such as an adapter. Plain text has the scope ``None``: a mismatch there
    discredits all blocks.
    """

    def __init__(self, client: Client, share: float, block_tokens: int, logger: logging.Logger) -> None:
        self._client = client
        self._share = share
        self._block_tokens = block_tokens
        self._logger = logger
        self._lock = threading.Lock()
        self._credit = 0.0
        """Blocks that may be verified."""
        self._hits = 0
        self._has_verified = False
        self._distrusted: set[Hashable] = set()

    def trusts(self, scope: Hashable = None) -> bool:
        """Whether blocks of a scope may be loaded and stored."""
        return None not in self._distrusted and scope not in self._distrusted

    def due(self, blocks: int, *, divisible: bool = True) -> int:
        """Return how many blocks at the end of a hit of ``blocks`` are to be computed instead. Changes nothing.

        ``divisible``: whether the engine can load a part of the hit, which it cannot if that needs a tail.
        """
        if self._share >= 1:
            return blocks
        longest = max(1, TOKENS_MAX // self._block_tokens)
        is_first = self._share > 0 and not self._has_verified and self._hits + 1 >= FIRST_HIT and self._credit >= 0
        wanted = min(blocks, 1 if is_first else longest) if divisible else blocks
        return wanted if self.affords(wanted) or (is_first and wanted <= longest) else 0

    def affords(self, blocks: int) -> bool:
        """Whether loads have earned the verification of so many blocks."""
        return self._share >= 1 or blocks <= self._credit

    def count_hit(self, loaded: int, withheld: int) -> None:
        """Record a hit of which ``loaded`` blocks are loaded, and ``withheld`` are computed instead."""
        with self._lock:
            self._hits += 1
            self._credit += loaded * self._share - withheld

    def record(self, blocks: int, deviation: float, tolerance: float, scope: Hashable = None) -> None:
        """Record how far computed blocks were from the stored ones (``weft_kv.deviation``)."""
        tokens = blocks * self._block_tokens
        self._has_verified = True
        if deviation <= tolerance:
            self._client.count_verification(tokens)
            return
        with self._lock:
            self._distrusted.add(scope if len(self._distrusted) < SCOPES_MAX else None)
        which = "any blocks" if scope is None else f"blocks of {scope}"
        mismatch = (
            f"stored KV deviates by {deviation:.2f} from what this engine computes, expected at most {tolerance:.2f}: "
            f"it no longer loads or stores {which}"
        )
        self._logger.error("weft: %s", mismatch)
        self._client.count_verification(tokens, mismatch)
