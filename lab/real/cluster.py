"""weft on the testbed: `weft up` without simulated engines."""

import subprocess
from pathlib import Path

from harness.ports import metric, page
from harness.settings import connector_config
from harness.up import Up

import engine
from testbed import HOSTS, Testbed


class Cluster(Up):
    """Three metadata members, a node with `memory` bytes for each host, and a router. It restarts those that end."""

    def __init__(self, testbed: Testbed, logs: Path, memory: int, drive: int = 0) -> None:
        self._testbed = testbed
        sizes = [f"--host-memory={memory >> 10}KiB", *([f"--disk={drive >> 10}KiB"] if drive else [])]
        super().__init__(testbed.weft, testbed.state / "cluster", testbed.subnet, logs / "weft.log", "--no-engines", *sizes)

    def connector(self, host: int, **settings: float) -> dict[str, object]:
        """Return the `--kv-transfer-config` of a host's engine, with further settings of the connector."""
        place = {"socket": self.socket(host), "endpoint": engine.name(host), "url": engine.url(self._testbed, host)}
        return connector_config(place | settings)

    def report(self, *options: str) -> str:
        """Return the output of `weft report`."""
        return subprocess.check_output([self.weft, "report", f"--state={self.state}", *options], text=True)

    def save_metrics(self) -> None:
        """Write the metrics of each node to a file beside the log."""
        for host in HOSTS:
            self.log.with_name(f"node-{host}.metrics").write_text(page(f"{self.admin(host)}/metrics"))

    def verified_tokens(self) -> int:
        """Count the tokens that engines have computed to compare them."""
        return int(sum(metric(self.admin(host), "weft_node_verified_tokens_total") for host in HOSTS))
