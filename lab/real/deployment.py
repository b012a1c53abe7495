"""weft as a user installs it: each process by its own command, with nothing set but sizes and addresses."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

from harness.ports import metric, page
from harness.process import Process
from harness.settings import as_options
from harness.waiting import Failed

import engine
from testbed import HOSTS, Testbed

MEMBERS = (1, 2, 3)


class Router(Process):
    """A router. `options` tell it where the engines are."""

    def __init__(self, testbed: Testbed, logs: Path, options: list[str]) -> None:
        address = f"{testbed.subnet}.31"
        self.url, self.admin = f"http://{address}:8080", f"http://{address}:7421"
        ports = as_options({"http": f"{address}:8080", "admin": f"{address}:7421"})
        super().__init__([testbed.weft, "router", *ports, *options], logs / "router.log")

    def states(self) -> list[str]:
        """Return the state of each engine."""
        return [one["state"] for one in json.loads(page(f"{self.admin}/state"))["endpoints"]]

    def await_engines(self, count: int) -> None:
        """Wait until so many are healthy."""
        self.wait_until(lambda: self.states().count("healthy") == count)


class Deployment:
    """Three metadata members, a node with `memory` and `drive` bytes for each host, and a router. `stack` stops them."""

    def __init__(
        self, testbed: Testbed, stack: contextlib.ExitStack, logs: Path, memory: int, drive: int, *, lenders: int = 0
    ) -> None:
        """`lenders`: further hosts, which get no engine."""
        hosts = range(HOSTS[0], HOSTS[-1] + 1 + lenders)
        self._testbed = testbed
        self._stack = stack
        self._logs = logs
        self._folder = testbed.state / "cluster"
        self._metadata = [f"{testbed.subnet}.{10 + number}:7400" for number in MEMBERS]
        shutil.rmtree(self._folder, ignore_errors=True)
        self._folder.mkdir(parents=True)
        names = [*(f"metadata/{number}" for number in MEMBERS), *(f"node/node-{host}" for host in hosts), "router/r", "admin/me"]
        self._run("certs", "ensure", "--cluster=lab", "--out=certs", *names)
        self.members = {number: self._start_member(number) for number in MEMBERS}
        self.nodes = {host: self._start_node(host, memory, drive) for host in hosts}
        fabric = {"name": "r", "fabric": f"{testbed.subnet}.31:7420", "metadata": self._metadata}
        self.router = Router(testbed, logs, as_options({**fabric, **self._identity("router-r")}))
        stack.callback(self.router.kill)
        for host in hosts:
            self.await_node(host)

    def place(self, host: int) -> dict[str, str]:
        """Return the variables that tell an engine which host it is on."""
        return {"WEFT_SOCKET": str(self._folder / f"socket-{host}/node.sock"), "WEFT_ENDPOINT": engine.name(host)}

    def admin(self, host: int) -> str:
        """Return the URL of a node's admin port."""
        return f"http://{self._testbed.subnet}.{20 + host}:7411"

    def await_node(self, host: int) -> None:
        """Wait until a node serves."""
        self.nodes[host].wait_until(lambda: page(f"{self.admin(host)}/ready") is not None)

    def total(self, series: str) -> float:
        """Return the sum of a metric over the nodes."""
        return sum(metric(self.admin(host), series) for host in HOSTS)

    def operate(self, *words: str) -> str:
        """Run a command as an operator, and return its output."""
        access = ["--cert=certs/admin-me.pem", "--key=certs/admin-me.key", "--ca=certs/ca.pem"]
        return self._run(*words, f"--metadata={','.join(self._metadata)}", *access)

    def _run(self, *words: str) -> str:
        done = subprocess.run([self._testbed.weft, *words], cwd=self._folder, capture_output=True, text=True, check=False)
        if done.returncode:
            raise Failed(f"`weft {' '.join(words)}` has failed: {done.stderr}")
        return done.stdout

    def _start_member(self, number: int) -> Process:
        members = {f"members.{other}": address for other, address in zip(MEMBERS, self._metadata, strict=True)}
        ports = {"fabric": members[f"members.{number}"], "admin": f"{self._testbed.subnet}.{10 + number}:7401"}
        own = {"member": number, "data": self._folder / f"metadata-{number}", **self._identity(f"metadata-{number}")}
        return self._start("metadata", number, {**members, **ports, **own})

    def _start_node(self, host: int, memory: int, drive: int) -> Process:
        name, address = f"node-{host}", f"{self._testbed.subnet}.{20 + host}"
        settings = {
            "name": name,
            "fabric": f"{address}:7410",
            "admin": f"{address}:7411",
            "bulk": f"{address}:7412",
            "metadata": self._metadata,
            "socket": self.place(host)["WEFT_SOCKET"],
            "state_dir": self._folder / name,
            "host_memory": f"{memory >> 10}KiB",
            **({"disk.path": self._folder / f"drive-{host}", "disk.size": f"{drive >> 10}KiB"} if drive else {}),
            **self._identity(f"node-{name}"),
        }
        return self._start("node", host, settings)

    def _start(self, role: str, number: int, settings: Mapping[str, object]) -> Process:
        process = Process([self._testbed.weft, role, *as_options(settings)], self._logs / f"{role}-{number}.log")
        self._stack.callback(process.kill)
        return process

    def _identity(self, name: str) -> dict[str, Path]:
        certs = self._folder / "certs"
        return {"identity.cert": certs / f"{name}.pem", "identity.key": certs / f"{name}.key", "identity.ca": certs / "ca.pem"}
