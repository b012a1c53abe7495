"""Receives the node's recalls in a thread, which wakes an idle engine: only a step can order their write-back."""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from weft_kv._native import Client

RECALLS_MAX: Final = 1024
"""Recalls that wait for a step. The oldest ones are dropped, on which the node has long given up."""
LISTEN_SECONDS: Final = 0.25
"""After so long, the thread checks whether it is still needed."""


class Recalls:
    """The recalls of one engine. The thread ends with this object."""

    def __init__(self, client: Client, wake: Callable[[], None]) -> None:
        self._waiting: deque[list[bytes]] = deque(maxlen=RECALLS_MAX)
        closed = threading.Event()
        self.close = weakref.finalize(self, closed.set)
        threading.Thread(target=_listen, args=(client, self._waiting, wake, closed), name="weft-recalls", daemon=True).start()

    @property
    def is_due(self) -> bool:
        """Whether one waits for a step."""
        return bool(self._waiting)

    def take(self) -> Iterator[list[bytes]]:
        """Take the hashes of each."""
        while self._waiting:
            yield self._waiting.popleft()


def _listen(client: Client, waiting: deque[list[bytes]], wake: Callable[[], None], closed: threading.Event) -> None:
    while not closed.is_set():
        if slots := client.recalled(LISTEN_SECONDS):
            waiting.append(slots)
            wake()
