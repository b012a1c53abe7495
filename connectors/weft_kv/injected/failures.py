"""Counts the starts of an engine that may have failed because of weft, in a file of the pod's volume.

Not every conflict shows in the arguments: SGLang may lack the memory for its own pool, say. So each start counts as failed until
it has come as far as weft's connector, or has shown another cause.
"""

from __future__ import annotations

import contextlib
import logging
import os
from pathlib import Path
from typing import Final

FAILURES_MAX: Final = 2
"""After so many in a row, a start leaves weft out. A single one is often a probe that has ended a slow start."""

_RECORD: Final = "WEFT_START_MARK"
"""Variable with the path of the file, which the engine's processes inherit."""


def is_counted() -> bool:
    """Whether an earlier process of this engine has counted the start."""
    return _RECORD in os.environ


def count(record: Path) -> int:
    """Count this start. Returns how many have failed before it."""
    os.environ[_RECORD] = str(record)
    with contextlib.suppress(OSError), record.open("ab") as file:
        return file.tell() + file.write(b".") - 1
    return 0


def forget() -> None:
    """Note that weft does not keep the engine from starting."""
    with contextlib.suppress(KeyError, OSError):
        Path(os.environ[_RECORD]).unlink()


def watch(logger: logging.Logger) -> None:
    """Forget the failures if the engine logs that it cannot load its weights: these may not have arrived yet."""
    logger.addHandler(_WeightErrors(logging.ERROR))


class _WeightErrors(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        with contextlib.suppress(Exception):
            text = self.format(record)
            # Both engines find, download and read their weights below a function of this name, and log its traceback.
            if ", in load_weights" in text and "OutOfMemoryError" not in text:
                forget()
