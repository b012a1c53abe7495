"""Where a program that embeds vLLM's server will listen, whatever its flags are.

vLLM 0.31 to 0.36 bind the server's socket before they configure the engine, and listen only once that has started.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_VARIABLE: Final = "WEFT_BOUND_ADDRESS"
"""``HOST PORT``, for the engine core, which inherits it."""


def note() -> None:
    """Look for the server's socket in this process."""
    addresses = set(_bound())
    if len(addresses) == 1:
        os.environ[_VARIABLE] = "{} {}".format(*addresses.pop())


def noted() -> tuple[str, int] | None:
    """Return its host and port, if this process or an ancestor has found it."""
    host, _, port = os.environ.get(_VARIABLE, "").rpartition(" ")
    return (host, int(port)) if port.isdecimal() else None


def _bound() -> Iterator[tuple[str, int]]:
    """Yield the addresses of the TCP sockets that neither listen nor have a peer."""
    for descriptor in Path("/proc/self/fd").glob("*"):
        with contextlib.suppress(OSError):
            if descriptor.is_socket():
                with socket.socket(fileno=os.dup(int(descriptor.name))) as one:
                    if _is_unused(one):
                        yield one.getsockname()[:2]


def _is_unused(one: socket.socket) -> bool:
    if one.family not in {socket.AF_INET, socket.AF_INET6} or one.type != socket.SOCK_STREAM:
        return False
    with contextlib.suppress(OSError):
        one.getpeername()
        return False
    return bool(one.getsockname()[1]) and not one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
