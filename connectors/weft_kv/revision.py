"""The revision under which an engine's blocks are hashed: a digest of its settings and of the weights that it has now.

Three things change it. An engine inherits a revision under which earlier releases have stored blocks, if its node says so. One
with a declaration stores apart from engines without one, since it continues blocks that it has borrowed. And an engine whose
external cache is cleared while its weights stay the same has to forget its blocks, which other engines still use: it takes the
text of ``revision_file``, or else a revision of its own.
"""

from __future__ import annotations

import uuid
from functools import lru_cache
from pathlib import Path
from typing import Final

from weft_kv import identity
from weft_kv._native import BlockHasher, Contract, Identity
from weft_kv.claim import Claim, Lenders
from weft_kv.identity import Description
from weft_kv.settings import Settings

HASHERS_MAX: Final = 1024
"""Maximum number of cached hashers. There is one for each revision, adapter and salt."""

PRIVATE: Final = "private"
"""How routers know all revisions that only one engine has, so that they need not hash each prompt once for each engine."""

DECLARED: Final = {"harmless": "declared"}
"""The setting that an engine with a declaration has besides its others."""


@lru_cache(maxsize=HASHERS_MAX)
def hasher_of(contract: Contract, revision: str | None, adapter: str, salt: str) -> BlockHasher:
    """Return the hasher of a revision, an adapter and a salt."""
    return BlockHasher(contract, adapter=adapter, salt=salt, revision=revision)


class Revision:
    """The revision of one engine."""

    def __init__(self, described: Description, weights: str, settings: Settings, *, may_inherit: bool) -> None:
        """``weights``: their checksum."""
        self._settings = identity.printable({**described.settings, "weights": weights})
        self._declared = {name: value for name, value in settings.harmless.items() if name not in DECLARED}
        self._file = settings.revision_file
        self._given = self._read()
        """What was in the file when it was last read."""
        self._nonce = uuid.uuid4().hex
        self._updates = 0
        self._is_private = False
        self._derive()
        self._heir = self.digest if may_inherit else None
        """Only with this digest may the engine inherit, since contract and former digest describe it as it started."""
        self._former = identity.digest(described.former) if described.former else None

    def claim(self) -> Claim:
        """Return what the node is to be told."""
        listed, shown = PRIVATE if self._is_private else self.digest, identity.shown(self._counted)
        if self.lenders is None:
            return Claim(Identity(listed, shown, may_inherit=self.may_inherit, former=self.former), self.digest, None)
        plain = Identity(self.lenders[0], identity.shown(self._as_declared), may_inherit=self.may_inherit)
        return Claim(Identity(listed, shown, may_inherit=False), self.digest, Lenders(plain, self.lenders[1]))

    @property
    def may_inherit(self) -> bool:
        """Whether the engine is as it started."""
        return self.digest == self._heir

    @property
    def former(self) -> str | None:
        """Its digest with release 48ee7d3d, if that stands for ``digest``."""
        return self._former if self.may_inherit and self.lenders is None else None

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
            self._settings |= identity.printable({"cleared": self._given if is_named else f"{self._nonce}-{self._updates}"})
        self._derive()
        return True

    def _derive(self) -> None:
        self._as_declared = {name: value for name, value in {**self._settings, **self._declared}.items() if value is not None}
        borrows = self._as_declared != self._settings and not self._is_private
        self.lenders = (identity.digest(self._as_declared), identity.digest(self._as_declared | DECLARED)) if borrows else None
        """Digests of the engines that have the declared settings: of those without a declaration, and of those with one."""
        self._counted = self._settings | DECLARED if borrows else self._settings
        self.digest = identity.digest(self._counted)
        """Changes whenever blocks stored before must not be used any more, nor the engine's own cache."""

    def _read(self) -> str:
        try:
            return Path(self._file).read_text(encoding="utf-8-sig", errors="replace").strip() if self._file else ""
        except OSError:
            return ""
