"""Errors after which weft goes on. None of them passes in silence."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterable, Iterator


@contextlib.contextmanager
def logged(logger: logging.Logger, consequence: str) -> Iterator[None]:
    """Log an error with its consequence, instead of raising it."""
    try:
        yield
    except Exception as error:
        logger.warning("weft: %s (%s: %s)", consequence, type(error).__name__, error)


def call_all(steps: Iterable[Callable[[], object]]) -> None:
    """Call each step of a clean-up, even if some fail. Raises the first error, with a note for each other kind."""
    errors: dict[type, Exception] = {}
    for step in steps:
        try:
            step()
        except Exception as error:
            errors.setdefault(type(error), error)
    if errors:
        first, *later = errors.values()
        for other in later:
            first.add_note(f"and then {other!r}")
        raise first
