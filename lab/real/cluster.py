"""weft on the testbed: `weft up` without simulated engines."""

import json
import subprocess
import urllib.request
from pathlib import Path

import engine
from process import Process
from testbed import HOSTS, Testbed


class Cluster(Process):
    """Three metadata members, a node with `memory` bytes for each host, and a router. It restarts those that end."""

    def __init__(self, testbed: Testbed, logs: Path, memory: int, drive: int = 0) -> None:
        self._testbed = testbed
        self.state = testbed.state / "cluster"
        self.url = f"http://{testbed.subnet}.31:8080"
        self.console = f"http://{testbed.subnet}.31:7421"
        command = [str(testbed.weft), "up", "--no-engines", f"--state={self.state}", f"--subnet={testbed.subnet}"]
        command += [f"--disk={drive >> 10}KiB"] if drive else []
        super().__init__("weft", [*command, f"--host-memory={memory >> 10}KiB"], logs)
        self.wait_until(lambda: "weft is up" in self.log.read_text())

    def connector(self, host: int, **settings: float) -> dict[str, object]:
        """Return the `--kv-transfer-config` of a host's engine, with further settings of the connector."""
        socket = self.state / f"data/node-{host}/socket/engine.sock"
        return {
            "kv_connector": "WeftConnector",
            "kv_connector_module_path": "weft_kv.vllm",
            "kv_role": "kv_both",
            "kv_connector_extra_config": {
                "socket": str(socket),
                "endpoint": engine.name(host),
                "url": engine.url(self._testbed, host),
                **settings,
            },
        }

    def report(self, *options: str) -> str:
        """Return the output of `weft report`."""
        return subprocess.check_output([self._testbed.weft, "report", f"--state={self.state}", *options], text=True)

    def pids(self) -> dict[str, int]:
        """Return the running processes by their names."""
        listed = json.loads((self.state / "up.json").read_text())
        return {name: entry["pid"] for name, entry in listed.items() if entry.get("pid")}

    def save_metrics(self) -> None:
        """Write the metrics of each node to a file beside the log."""
        for host in HOSTS:
            self.log.with_name(f"node-{host}.metrics").write_text(self._metrics(host))

    def verified_tokens(self) -> int:
        """Count the tokens that engines have computed to compare them."""
        lines = [line for host in HOSTS for line in self._metrics(host).splitlines()]
        return sum(int(line.split()[1]) for line in lines if line.startswith("weft_node_verified_tokens_total "))

    def _metrics(self, host: int) -> str:
        with urllib.request.urlopen(f"http://{self._testbed.subnet}.{20 + host}:7411/metrics", timeout=30) as response:
            return str(response.read().decode())

    def healthy_engines(self) -> int:
        """Return the number of engines to which the router sends requests."""
        with urllib.request.urlopen(f"{self.console}/console/state", timeout=30) as response:
            return sum(endpoint["state"] == "healthy" for endpoint in json.load(response)["endpoints"])
