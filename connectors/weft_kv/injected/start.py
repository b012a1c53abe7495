"""One start of an engine in an injected pod: whether it uses weft. Its first process decides, and the others inherit that.

Not every conflict shows in the arguments: SGLang may lack the memory for its own pool, say. So a file in the pod's volume marks
a start until it has come as far as weft's connector. A container that finds the mark has failed before, and leaves weft out.
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import json
import logging
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

from weft_kv import endpoint, off

VOLUME: Final = Path(__file__).parents[3]

_MARK: Final = "WEFT_START_MARK"
"""Variable with the path of the mark."""
_LEFT_OUT: Final = "WEFT_LEFT_OUT"
"""Variable that is set once weft is left out."""


@dataclass(frozen=True, slots=True)
class Start:
    """What the pod says in the variable ``WEFT_INJECTED``."""

    settings: dict[str, Any]
    container: int
    """Position of this container in the pod."""
    drain_seconds: int

    @classmethod
    def of_pod(cls) -> Self | None:
        """Return ``None`` outside of an injected pod."""
        try:
            given = json.loads(os.environ["WEFT_INJECTED"])
            return cls(dict(given["settings"]), int(given["container"]), int(given["drain_seconds"]))
        except (KeyError, TypeError, ValueError):
            return None

    def begin(self, *, hosts: int) -> str:
        """Mark this start. Returns why weft has to be left out, if it has. Ranks on several ``hosts`` all have to do the same."""
        if reason := os.environ.get(_LEFT_OUT):
            return reason
        try:
            importlib.import_module("weft_kv._native")
        except ImportError as error:
            return f"its library does not load in this image ({error}): it needs glibc 2.34"
        if hosts > 1 or _MARK in os.environ:
            return ""
        # A container may run several engines.
        mark = VOLUME / f"starting-{self.container}-{hashlib.sha256(repr(sys.argv).encode()).hexdigest()[:16]}"
        os.environ[_MARK] = str(mark)
        if mark.exists():
            return "the last start with weft has failed: see `kubectl logs --previous`, and delete the pod to try again"
        with contextlib.suppress(OSError):
            mark.touch()
        return ""

    def leave_out(self, logger: logging.Logger, reason: str, address: endpoint.Address, models: Sequence[str]) -> None:
        """Report, once, that the engine runs without weft. The next start tries again."""
        unmark()
        if _LEFT_OUT not in os.environ:
            os.environ[_LEFT_OUT] = reason
            off.report(logger, endpoint.placed(self.settings, address, None, owner=off), reason, models=models)


def unmark() -> None:
    """Note that weft has not kept the engine from starting."""
    with contextlib.suppress(KeyError, OSError):
        Path(os.environ[_MARK]).unlink()
