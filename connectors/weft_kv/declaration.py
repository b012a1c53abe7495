"""The setting ``harmless``: an engine *borrows* the blocks of engines with other settings (docs/identity.md).

It stores nothing under their names, and reports none of their blocks as wrong, so a false declaration cannot harm them. A
difference may only show far into a prompt. So the engine computes a borrowed hit, and compares, unless a similar one has passed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from itertools import cycle
from typing import Final, TypeVar

from weft_kv.verdicts import Verdicts

REACH: Final = 2
"""A hit that has passed stands for those up to so many times as long. The comparisons then cost twice the longest hit at most."""

Source = TypeVar("Source")


class Declaration:
    """How far an engine trusts the blocks that it borrows. Safe from any thread."""

    def __init__(self, verdicts: Verdicts, logger: logging.Logger, *, holds: bool) -> None:
        self.holds = holds
        """Whether the engine has a declaration, and has not given it up."""
        self._verdicts = verdicts
        self._logger = logger
        self._passed_blocks = 0

    def allows(self, hashes: Sequence[bytes]) -> bool:
        """Whether these blocks may be borrowed. Only their own engines can settle a question about one."""
        verdicts = self._verdicts
        is_suspect = verdicts.first_wrong(hashes) is not None or verdicts.disputed(hashes) or verdicts.doubted_ends(hashes)
        return self.holds and not is_suspect

    def covers(self, blocks: int) -> bool:
        """Whether a borrowed hit of this length is loaded without a comparison."""
        return self.holds and blocks <= REACH * self._passed_blocks

    def record_match(self, blocks: int) -> None:
        """A borrowed hit of this length has passed."""
        self._passed_blocks = max(self._passed_blocks, blocks)

    def give_up(self, reason: str) -> None:
        """Borrow no more."""
        if self.holds:
            self.holds = False
            self._logger.error("weft: the engine gives up the setting 'harmless', and has a cache of its own: %s", reason)


def take_in_turns(sources: Sequence[Source], blocks: int, take: Callable[[Source, int], int]) -> int:
    """Take the leading ones of so many blocks from whichever source has the next. Returns how many that were.

    ``take`` gets a source and a position, and returns how many blocks it has taken from there on.
    """
    done = tried = 0
    for source in cycle(sources):
        taken = take(source, done)
        done += taken
        tried = 1 if taken else tried + 1
        if done == blocks or tried == len(sources):
            break
    return done
