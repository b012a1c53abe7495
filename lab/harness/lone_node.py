"""A node daemon without a cluster."""

import re
from pathlib import Path

from harness import ports
from harness.process import Process
from harness.settings import as_options


class LoneNode(Process):
    """Runs `weft node` in a folder, on a port that the system finds free."""

    orphan_signal = "KILL"
    """A test may have stopped it."""

    def __init__(self, weft: str, folder: Path, memory: str, log: Path) -> None:
        self.socket = folder / "engine/node.sock"
        places = {"admin": "127.0.0.1:0", "socket": self.socket, "state_dir": folder / "state"}
        super().__init__([weft, "node", *as_options({"name": log.stem, "host_memory": memory, **places})], log)

    def start(self) -> None:
        """Start it, and wait until it serves."""
        super().start()
        self.admin = self.wait_until(lambda: re.search(r"admin=(\S+)", self.output()))[1]

    def metric(self, series: str) -> float:
        """Return the sum of these samples."""
        return ports.metric(f"http://{self.admin}", series)
