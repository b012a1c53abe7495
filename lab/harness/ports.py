"""Asks the ports of running programs."""

import contextlib
import random
import socket
import urllib.request

from harness.waiting import Failed

PORTS = range(20_000, 29_000)
"""Below those that Linux picks by itself, which any other socket could get while a program is starting."""

_untried = iter(random.SystemRandom().sample(PORTS, len(PORTS)))


def free_port() -> int:
    """Return a port of the loopback address that nobody has now, and never the same one twice."""
    for port in _untried:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise Failed(f"no port from {PORTS.start} to {PORTS.stop - 1} is free")


def listens(address: str, port: int) -> bool:
    """Whether a TCP port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def page(url: str) -> str:
    """Return the body of a successful response."""
    with urllib.request.urlopen(url, timeout=30) as response:
        return str(response.read().decode())


def samples(metrics: str, series: str) -> list[float]:
    """Return the values in a page of metrics that have this name, and its first labels if it has any."""
    starts = series if "{" in series else (f"{series} ", f"{series}{{")
    return [float(line.rpartition(" ")[2]) for line in metrics.splitlines() if line.startswith(starts)]


def metric(url: str, series: str) -> float:
    """Return the sum of these samples at a server."""
    return sum(samples(page(f"{url}/metrics"), series))
