"""One start of an engine in an injected pod: whether it uses weft. Its first process decides, and the others inherit that."""

from __future__ import annotations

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
from weft_kv.injected import failures, shell

VOLUME: Final = Path(__file__).parents[3]

_FIRST_PROCESS: Final = "WEFT_FIRST_PROCESS"
"""Variable by which the engine's further processes know that they are such."""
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
        """Count this start. Returns why weft has to be left out, if it has. Ranks on several ``hosts`` have to do the same."""
        if reason := os.environ.get(_LEFT_OUT):
            return reason
        try:
            importlib.import_module("weft_kv._native")
        except ImportError as error:
            return f"its library does not load in this image ({error}): it needs glibc 2.34"
        if hosts == 1 and not failures.is_counted() and failures.count(self._file("starting")) >= failures.FAILURES_MAX:
            return "the last starts with weft have failed: see `kubectl logs --previous`, and delete the pod to try again"
        return ""

    def await_signal(self) -> None:
        """Have the engine's first process told when the pod terminates."""
        if _FIRST_PROCESS not in os.environ:
            os.environ[_FIRST_PROCESS] = str(os.getpid())
            shell.note_process(self._file("pid"))

    def leave_out(self, logger: logging.Logger, reason: str, address: endpoint.Address, models: Sequence[str]) -> None:
        """Report, once, that the engine runs without weft. The next start tries again."""
        failures.forget()
        if _LEFT_OUT not in os.environ:
            os.environ[_LEFT_OUT] = reason
            off.report(logger, endpoint.placed(self.settings, address, None, owner=off), reason, models=models)

    def _file(self, kind: str) -> Path:
        """Return the path of a file that is this engine's alone. A container may run several."""
        return VOLUME / f"{kind}-{self.container}-{hashlib.sha256(repr(sys.argv).encode()).hexdigest()[:16]}"
