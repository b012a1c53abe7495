"""The revision under which an engine's blocks are hashed: a digest of its settings and of the weights that it has now.

Three things override it. An engine inherits a revision under which earlier releases have stored blocks, if its node says so. An
operator can declare that some of its settings count as other values. And an engine whose external cache is cleared while its
weights stay the same has to forget its blocks, which other engines still use: it takes the text of ``revision_file``, or else a
revision of its own.
"""

from __future__ import annotations

import uuid
from functools import lru_cache
from pathlib import Path
from typing import Final

from weft_kv import identity
from weft_kv._native import BlockHasher, Client, Contract, Identity
from weft_kv.identity import Description
from weft_kv.settings import Settings

HASHERS_MAX: Final = 1024
"""Maximum number of cached hashers. There is one for each revision, adapter and salt."""

PRIVATE: Final = "private"
"""How routers know all revisions that only one engine has, so that they need not hash each prompt once for each engine."""


@lru_cache(maxsize=HASHERS_MAX)
def _hasher(contract: Contract, revision: str | None, adapter: str, salt: str) -> BlockHasher:
    return BlockHasher(contract, adapter=adapter, salt=salt, revision=revision)


class Revision:
    """The revision of one engine."""

    def __init__(self, described: Description, weights: str, settings: Settings, *, may_inherit: bool) -> None:
        """``weights``: their checksum."""
        self._settings = identity.printable({**described.settings, "weights": weights})
        self._declared = settings.harmless
        self._file = settings.revision_file
        self._given = self._read()
        """What was in the file when it was last read."""
        self._nonce = uuid.uuid4().hex
        self._updates = 0
        self._is_private = False
        self._derive()
        self._heir = self.own_digest if may_inherit else None
        """Only with this digest may the engine inherit, since contract and former digest describe it as it started."""
        self._former = identity.digest(described.former) if described.former else None

    @property
    def identity(self) -> Identity:
        """What the node is told."""
        listed = PRIVATE if self._is_private else self.digest
        return Identity(listed, identity.shown(self._counted), may_inherit=self.may_inherit, former=self.former)

    @property
    def may_inherit(self) -> bool:
        """Whether the engine is as it started."""
        return self.own_digest == self._heir

    @property
    def former(self) -> str | None:
        """Its digest with release 48ee7d3d, if that stands for ``digest``."""
        return self._former if self.may_inherit and not self.is_declared else None

    @property
    def is_declared(self) -> bool:
        """Whether it has its digest only because an operator has declared settings harmless."""
        return self.digest != self.own_digest and not self._is_private

    def withdraw_declaration(self) -> None:
        """Count all settings as they are."""
        self._declared = {}
        self._derive()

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

    def hasher(self, client: Client, contract: Contract, adapter: str = "", salt: str = "") -> BlockHasher | None:
        """Return the hasher of an adapter and a salt; ``None`` until the node has answered to ``identity``."""
        inherits = client.inherits
        return (
            None if inherits is None else _hasher(contract, None if inherits else client.inherited or self.digest, adapter, salt)
        )

    def _derive(self) -> None:
        self._counted = {name: value for name, value in {**self._settings, **self._declared}.items() if value is not None}
        self.digest = identity.digest(self._counted)
        """Changes whenever blocks stored before must not be used any more."""
        self.own_digest = identity.digest(self._settings)
        """That without the declaration. It changes whenever the engine's own cache must not be used any more."""

    def _read(self) -> str:
        try:
            return Path(self._file).read_text(encoding="utf-8-sig", errors="replace").strip() if self._file else ""
        except OSError:
            return ""
