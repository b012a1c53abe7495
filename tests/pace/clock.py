"""Simulated time, and threads that take turns by it. So results do not depend on the speed or the load of this machine."""

import heapq
import itertools
import threading
from collections import deque

from node import PATIENCE


class Clock:
    def __init__(self) -> None:
        self.now = 1.0
        self._due: list = []
        self._numbers = itertools.count()

    def monotonic(self) -> float:
        return self.now

    def at(self, when: float, action) -> None:
        heapq.heappush(self._due, (max(when, self.now), next(self._numbers), action))

    def run_until(self, when: float) -> None:
        while self._due and self._due[0][0] <= when:
            self.now, _, action = heapq.heappop(self._due)
            action()
        self.now = max(self.now, when)

    def run_all(self) -> None:
        while self._due:
            self.run_until(self._due[0][0])


class ClockedThread(threading.Thread):
    """In place of the connector's ``JobThread``. It runs only while the engine's thread waits for it."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(daemon=True)
        self._clock = clock
        self._jobs: deque = deque()
        self._is_idle = True
        self._own_turn = threading.Semaphore(0)
        self._engines_turn = threading.Semaphore(0)
        self.start()

    def put(self, job, after: float = 0.0) -> bool:
        self._jobs.append((job, self._clock.now + after))
        if self._is_idle:
            self._is_idle = False
            self._clock.at(0, self._resume)
        return True

    def sleep_until(self, when: float) -> None:
        if when >= self._clock.now:
            self._clock.at(when, self._resume)
            self._engines_turn.release()
            self._own_turn.acquire()

    def run(self) -> None:
        while self._own_turn.acquire() and self._jobs:
            while self._jobs:
                job, when = self._jobs.popleft()
                self.sleep_until(when)
                if job():
                    self._jobs.append((job, 0))
            self._is_idle = True
            self._engines_turn.release()

    def stop(self) -> None:
        self._clock.run_all()
        self._own_turn.release()

    def _resume(self) -> None:
        self._own_turn.release()
        assert self._engines_turn.acquire(timeout=PATIENCE), "a load or a save hangs"
