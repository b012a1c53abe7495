"""Asks the ports of running programs."""

import socket
import urllib.request


def free_port() -> int:
    """Return a port of the loopback address that nobody has now."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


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
