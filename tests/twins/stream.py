"""The stream of a device that works as late as it can: a step touches its pages only when somebody waits for that.

So a save that does not wait for the engine reads old bytes, and a load that does not is overwritten.
"""

import contextlib
import threading
from collections import deque
from unittest import mock

from weft_kv.vllm.worker import device, pages, streams


class Stream:
    """An event is the number of operations before it. Outside of `late`, each runs at once."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waiting = deque()
        self._queued = 0
        self._is_late = False

    def queue(self, operation, *args) -> None:
        with self._lock:
            self._waiting.append((operation, args))
            self._queued += 1
        if not self._is_late:
            self.synchronize()

    def record(self) -> int:
        return self._queued

    def wait_for(self, event: int | None) -> None:
        with self._lock:
            while self._queued - len(self._waiting) < (event or 0):
                operation, args = self._waiting.popleft()
                operation(*args)

    def synchronize(self) -> None:
        self.wait_for(self.record())

    @contextlib.contextmanager
    def late(self):
        """Have connectors that start from now on take their events from this stream."""

        class Streams(streams.Streams):
            ready, wait_for = self.record, self.wait_for

            def settle(self) -> None:
                """A copying thread has nothing queued."""

        with (
            mock.patch.object(self, "_is_late", new=True),
            mock.patch.object(pages, "Streams", Streams),
            mock.patch.object(device, "handle_of", lambda event: self.wait_for(event) or 0),
        ):
            yield


STREAM = Stream()
"""That of all ranks in this process."""
