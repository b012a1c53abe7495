"""Waits for what other processes do."""

import http.client
import time
from collections.abc import Callable
from typing import TypeVar

PATIENCE = 600.0
"""Longest wait by default, in seconds. Far longer than needed: it only ends what hangs."""

T = TypeVar("T")


class Failed(AssertionError):  # noqa: N818 - it is read as an outcome
    """What was expected, and what was found. It may come true later."""


def await_that(what: str, probe: Callable[[], T | None], patience: float = PATIENCE) -> T:
    """Return the first result of `probe` that is true. Until then, it may raise `Failed`, or find a port closed."""
    begun, last = time.monotonic(), ""
    while (waited := time.monotonic() - begun) < patience:
        try:
            if found := probe():
                return found
        except (Failed, OSError, http.client.HTTPException) as error:
            last = f"; last error: {error}"
        time.sleep(min(0.01 + waited / 100, 0.2))
    raise Failed(f"'{what}' did not come true within {patience:.0f} s{last}")
