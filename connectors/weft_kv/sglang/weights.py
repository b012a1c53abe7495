"""Tracks the weights of one rank, and since when SGLang's own cache has been filled.

Each control message that may change weights begins an epoch. All ranks get these messages, so they count the same epochs. The
checksum is taken when an epoch's weights are first used, so that an update in a thousand messages costs one checksum.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Callable
from typing import NamedTuple

from weft_kv.sglang.log import logger


class Snapshot(NamedTuple):
    """The weights of a rank in one epoch."""

    epoch: int
    checksum: str | None
    """``None`` if the weights cannot be identified."""
    changed: int
    """The epoch in which the rank first had them."""
    clears: int
    """How often the storage was cleared so far."""


class Weights:
    """The weights of one rank. The scheduler's thread changes this, and storage threads read it."""

    def __init__(self, checksum: Callable[[], str], name: str, *, has_computed: bool) -> None:
        """``name``: stands for weights that cannot be read. ``has_computed``: the engine's cache has KV of unknown weights."""
        self._checksum = checksum
        self._name = name
        self._clears = 0
        self._is_suspect = False
        self.epoch = 0
        self.cached_since = -1 if has_computed else None
        """Epoch of the oldest KV in SGLang's own cache; ``None`` if that is empty."""
        self.snapshot = Snapshot(0, self._read(), 0, 0)
        self.has_news = threading.Event()
        """Set with each new snapshot."""

    @property
    def is_current(self) -> bool:
        """Whether ``snapshot`` describes the weights with which the engine computes next."""
        return self.snapshot.epoch == self.epoch

    def suspect(self, *, updated: bool = False, cleared: bool = False) -> None:
        """Begin an epoch. ``updated``: the weights are meant to change. ``cleared``: earlier pages are to be forgotten."""
        self.epoch += 1
        self._is_suspect = True
        self._clears += cleared
        if updated and self._name:
            self._name = uuid.uuid4().hex

    def expect_flush(self) -> None:
        """Begin an epoch whose checksum is only taken if the cache is emptied. Callers repeat a flush until it succeeds."""
        self.epoch += 1

    def refresh(self) -> None:
        """Take the checksum if it is due. The weights have to be in memory."""
        if not self.is_current:
            checksum = self._read() if self._is_suspect else self.snapshot.checksum
            self._is_suspect = False
            changed = self.snapshot.changed if checksum == self.snapshot.checksum else self.epoch
            self.snapshot = Snapshot(self.epoch, checksum, changed, self._clears)
            self.has_news.set()

    def fill_cache(self) -> None:
        """Note that KV of the snapshot's weights enters SGLang's cache."""
        if self.cached_since is None:
            self.cached_since = self.snapshot.epoch

    def empty_cache(self) -> None:
        """Note that SGLang has emptied its cache, and its queue of pages to store."""
        self.cached_since = None
        self._is_suspect = True

    def _read(self) -> str | None:
        begun = time.monotonic()
        try:
            checksum = self._checksum()
        except Exception as error:
            effect = "so 'revision' stands for them" if self._name else "so it caches nothing unless 'revision' names them"
            logger.warning("weft cannot read the engine's weights, %s: %s", effect, error)
            return self._name or None
        logger.info("weft: weights %s, read in %.2f s", checksum, time.monotonic() - begun)
        return checksum
