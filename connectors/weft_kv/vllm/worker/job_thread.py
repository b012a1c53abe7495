"""A thread that runs jobs in order, beside the engine's steps."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final

JOBS_MAX: Final = 4096
"""Maximum number of waiting jobs: more than the requests of a batch, which may all complete a block in one step."""

STOP_SECONDS: Final = 5.0
"""Seconds to wait for a thread's last job when the engine ends."""


class JobThread:
    """A job that returns ``True`` is appended again. An exception ends the thread, and is passed to ``failed``."""

    def __init__(
        self, name: str, context: Callable[[], AbstractContextManager[Any]], failed: Callable[[Exception], None]
    ) -> None:
        self._jobs: deque[tuple[Callable[[], bool | None], float]] = deque()
        self._stopped = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, args=(context, failed), name=name, daemon=True)
        self._thread.start()

    def put(self, job: Callable[[], bool | None], after: float = 0.0) -> bool:
        """Append a job, to run in ``after`` seconds at the earliest; ``False`` if the queue is full."""
        with self._changed:
            if self._stopped or len(self._jobs) >= JOBS_MAX:
                return False
            self._jobs.append((job, time.monotonic() + after))
            if len(self._jobs) == 1:
                self._changed.notify()
            return True

    def stop(self) -> None:
        """Drop the jobs that wait, and end the thread."""
        with self._changed:
            self._stopped = True
            self._jobs.clear()
            self._changed.notify()
        self._thread.join(STOP_SECONDS)

    def _run(self, context: Callable[[], AbstractContextManager[Any]], failed: Callable[[Exception], None]) -> None:
        try:
            with context():
                while job := self._next():
                    if job():
                        with self._changed:
                            self._jobs.append((job, 0.0))
        except Exception as error:
            failed(error)

    def _next(self) -> Callable[[], bool | None] | None:
        with self._changed:
            while not self._stopped:
                delay = self._jobs[0][1] - time.monotonic() if self._jobs else None
                if delay is not None and delay <= 0:
                    return self._jobs.popleft()[0]
                self._changed.wait(delay)
        return None
