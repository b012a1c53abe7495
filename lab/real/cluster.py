"""weft on the testbed: `weft up` without simulated engines."""

import subprocess
from pathlib import Path

from harness.settings import connector_config
from harness.up import Up

import engine
from testbed import Testbed


class Cluster(Up):
    """Three metadata members, a node with `memory` bytes for each host, and a router. It restarts those that end."""

    def __init__(self, testbed: Testbed, logs: Path, memory: int) -> None:
        self._testbed = testbed
        size = f"--host-memory={memory >> 10}KiB"
        super().__init__(testbed.weft, testbed.state / "cluster", testbed.subnet, logs / "weft.log", "--no-engines", size)

    def connector(self, host: int) -> dict[str, object]:
        """Return the `--kv-transfer-config` of a host's engine."""
        place = {"socket": self.socket(host), "endpoint": engine.name(host), "url": engine.url(self._testbed, host)}
        return connector_config(place)

    def report(self, *options: str) -> str:
        """Return the output of `weft report`."""
        return subprocess.check_output([self.weft, "report", f"--state={self.state}", *options], text=True)
