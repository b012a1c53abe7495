"""The revision under which an engine's blocks are hashed: a digest of its settings and of the weights that it has now.

Two things override it. An engine inherits the revision of its contract if its node says so: earlier releases stored blocks
under that. And an engine whose external cache is cleared while its weights stay the same has to forget its blocks, which other
engines still use: it takes the text of ``revision_file``, or else a revision of its own.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Final

from weft_kv import identity
from weft_kv._native import BlockHasher, Client, Contract, Identity

HASHERS_MAX: Final = 1024
"""Maximum number of cached hashers. There is one for each revision, adapter and salt."""

PRIVATE: Final = "private"
"""How routers know all revisions that only one engine has, so that they need not hash each prompt once for each engine."""


@lru_cache(maxsize=HASHERS_MAX)
def _hasher(contract: Contract, revision: str | None, adapter: str, salt: str) -> BlockHasher:
    return BlockHasher(contract, adapter=adapter, salt=salt, revision=revision)


class Revision:
    """The revision of one engine."""

    def __init__(self, settings: Mapping[str, str], weights: str, file: str, *, may_inherit: bool, nonce: str = "") -> None:
        """``weights``: their checksum. ``nonce``: unique to this start of the engine, for ranks that each have a ``Revision``."""
        self._settings = {**settings, "weights": weights}
        self._file = file
        self._given = self._read()
        """What was in the file when it was last read."""
        self._nonce = nonce or uuid.uuid4().hex
        self._updates = 0
        self._is_private = False
        self.digest = identity.digest(self._settings)
        """Changes whenever blocks computed before must not be used any more."""
        self._heir = self.digest if may_inherit else None
        """The only digest that may inherit the contract's revision, since the contract describes the engine as it started."""

    @property
    def identity(self) -> Identity:
        """What the node is told."""
        listed = PRIVATE if self._is_private else self.digest
        return Identity(listed, identity.shown(self._settings), may_inherit=self.digest == self._heir)

    @property
    def has_new_text(self) -> bool:
        """Whether ``revision_file`` names another revision than when it was last read."""
        return self._read() not in {"", self._given}

    def update(self, weights: str, *, cleared: bool) -> bool:
        """Take the checksum of the weights before the engine computes again. Returns whether the revision has changed.

        ``cleared``: the engine was told to clear its external cache since it last computed.
        """
        has_new_weights = weights != self._settings["weights"]
        if not has_new_weights and not cleared:
            return False
        before, self._given = self._given, self._read()
        is_named = self._given not in {"", before}
        self._updates += 1
        self._is_private = not has_new_weights and not is_named
        self._settings["weights"] = weights
        self._settings.pop("cleared", None)
        if not has_new_weights:
            self._settings["cleared"] = self._given if is_named else f"{self._nonce}-{self._updates}"
        self.digest = identity.digest(self._settings)
        return True

    def hasher(self, client: Client, contract: Contract, adapter: str = "", salt: str = "") -> BlockHasher | None:
        """Return the hasher of an adapter and a salt; ``None`` until the node has answered to ``identity``."""
        inherits = client.inherits
        return None if inherits is None else _hasher(contract, None if inherits else self.digest, adapter, salt)

    def _read(self) -> str:
        try:
            return Path(self._file).read_text(encoding="utf-8-sig", errors="replace").strip() if self._file else ""
        except OSError:
            return ""
