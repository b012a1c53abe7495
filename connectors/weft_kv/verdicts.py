"""What an engine knows of wrong blocks: from its node, which speaks for the cluster, and from its own checks (docs/adr/0063).

A wrong block is not stored again under its hash, since that would lead to the blocks that were computed from it. Its prefix takes
a *detour*: another hash, from which the following ones are derived.
"""

from __future__ import annotations

import hashlib
import logging
import threading
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from weft_kv._native import Client

NAME_BYTES: Final = 8
"""Leading bytes of its hash by which a verdict names a block."""

FOUND_MAX: Final = 4096
"""Maximum number of wrong blocks that the engine remembers itself. Its node remembers them too, unless it is an earlier one."""

VOUCHED_MAX: Final = 32768
"""Maximum number of blocks that it remembers as no longer doubted: as many as can be doubted."""


def detour(block: bytes) -> bytes:
    """Return the hash that takes the place of that of a wrong block, as ``BlockHash::detour`` does."""
    return hashlib.sha256(block + b"detour").digest()


class Verdicts:
    """The verdicts for one engine. Safe from any thread."""

    def __init__(self, client: Client, logger: logging.Logger) -> None:
        self._client = client
        self._logger = logger
        self._lock = threading.Lock()
        self._number = 0
        self._told: tuple[set[bytes], set[bytes], set[bytes]] = set(), set(), set()
        self._found: OrderedDict[bytes, None] = OrderedDict()
        self._answered: dict[bytes, bool] = {}
        """Blocks in question that this engine has found right, or could not check."""
        self.wrong: frozenset[bytes] = frozenset()
        """Names of the blocks that have a detour. It is another object only if it has other members."""
        self._disputed: frozenset[bytes] = frozenset()
        self._doubted: frozenset[bytes] = frozenset()
        self._vouched: set[bytes] = set()
        """Blocks that were doubted, and no longer are. They are forgotten with the last doubt."""
        self.may_load = True
        self.may_store = True

    def refresh(self) -> None:
        """Take what the node has said since the last call."""
        if (news := self._client.verdicts_after(self._number)) is None:
            return
        with self._lock:
            self._number, self._told = news.number, news.blocks
            if news.fault is not None and self.may_store:
                self._logger.error("weft: this engine may not store blocks: %s. Check its devices, and restart it", news.fault)
            self.may_load, self.may_store = news.may_load, news.fault is None
            in_question = self._told[1] | self._told[2]
            self._answered = {name: is_right for name, is_right in self._answered.items() if name in in_question}
            self._update()

    @property
    def has_questions(self) -> bool:
        """Whether some block has to be checked before it is used."""
        return bool(self._disputed or self._doubted)

    def without_suspects(self, blocks: dict[int, bytes]) -> dict[int, bytes]:
        """Leave out those of these blocks that are wrong or in question."""
        if not (self.wrong or self.has_questions):
            return blocks
        kinds = self.wrong, self._disputed, self._doubted
        return {key: block for key, block in blocks.items() if not any(block[:NAME_BYTES] in names for names in kinds)}

    def first_wrong(self, hashes: Sequence[bytes], start: int = 0) -> int | None:
        """Return the position of the first block from ``start`` on that has a detour."""
        wrong = self.wrong
        return next((at for at in range(start, len(hashes)) if hashes[at][:NAME_BYTES] in wrong), None) if wrong else None

    def disputed(self, hashes: Sequence[bytes]) -> list[int]:
        """Return the positions of the blocks that another engine has found wrong."""
        return _positions(hashes, self._disputed)

    def doubted_ends(self, hashes: Sequence[bytes]) -> list[int]:
        """Of the blocks with which a suspect engine has begun to store, return the first and the last, unless they have passed.

        An agent's prompt may have hundreds. If both are right, those between are taken to be.
        """
        if not self._doubted:
            return []
        names = [(at, block[:NAME_BYTES]) for at, block in enumerate(hashes)]
        doubted = [(at, name) for at, name in names if name in self._doubted or name in self._vouched]
        return [at for at, name in doubted[:1] + doubted[-1:] if name in self._doubted]

    def record_right(self, block: bytes) -> None:
        """The engine has computed what is stored."""
        if self._answer(block, is_right=True):
            self._client.report_check(block)

    def record_wrong(self, block: bytes, mismatch: str) -> None:
        """The engine has computed something else."""
        self._client.report_check(block, mismatch)
        self.avoid(block)

    def avoid(self, block: bytes) -> None:
        """Give a block a detour in this engine."""
        with self._lock:
            self._found[block[:NAME_BYTES]] = None
            if len(self._found) > FOUND_MAX:
                self._found.popitem(last=False)
            self._update()

    def record_unchecked(self, block: bytes) -> bool:
        """A block could not be checked. Returns whether it is in question: then it has a detour until others have decided."""
        return self._answer(block, is_right=False)

    def _answer(self, block: bytes, *, is_right: bool) -> bool:
        with self._lock:
            name = block[:NAME_BYTES]
            if is_in_question := name in self._disputed or name in self._doubted:
                self._answered[name] = is_right
                self._update()
            return is_in_question

    def _update(self) -> None:
        wrong, disputed, doubted = self._told
        wrong = wrong.union(self._found, (name for name, is_right in self._answered.items() if not is_right))
        if wrong != self.wrong:
            self.wrong = frozenset(wrong)
        before = self._doubted
        self._disputed, self._doubted = (frozenset(names.difference(wrong, self._answered)) for names in (disputed, doubted))
        is_bounded = self._doubted and len(self._vouched) < VOUCHED_MAX
        self._vouched = self._vouched | (before - self._doubted) if is_bounded else set()


def _positions(hashes: Sequence[bytes], names: frozenset[bytes]) -> list[int]:
    return [at for at, block in enumerate(hashes) if block[:NAME_BYTES] in names] if names else []
