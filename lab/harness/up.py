"""A whole cluster on a loopback subnet, as `weft up` runs it."""

import json
import os
import signal
from pathlib import Path
from typing import Any

from harness.ports import page
from harness.process import Process, state_of
from harness.waiting import await_that


class Up(Process):
    """Three metadata members, two nodes and a router. They have names such as `node-1`."""

    def __init__(self, weft: str | Path, state: Path, subnet: str, log: Path, *options: str) -> None:
        self.weft, self.state, self.subnet = weft, state, subnet
        self.url = f"http://{subnet}.31:8080"
        self.console = f"http://{subnet}.31:7421"
        self._restarted: dict[str, Process] = {}
        log.unlink(missing_ok=True)
        super().__init__([weft, "up", f"--state={state}", f"--subnet={subnet}", *options], log)
        self.wait_until(lambda: "weft is up" in self.output())

    def address(self, node: int) -> str:
        """Return the IP address of a node."""
        return f"{self.subnet}.{20 + node}"

    def admin(self, node: int) -> str:
        """Return the URL of its admin port."""
        return f"http://{self.address(node)}:7411"

    def socket(self, node: int) -> str:
        """Return the path at which engines attach to it."""
        return str(self.state / f"data/node-{node}/socket/engine.sock")

    def seen_by_router(self) -> dict[str, Any]:
        """Return what the console shows."""
        return dict(json.loads(page(f"{self.console}/console/state")))

    def healthy_engines(self) -> set[str]:
        """Return the names of the engines to which the router sends requests."""
        return {endpoint["name"] for endpoint in self.seen_by_router()["endpoints"] if endpoint["state"] == "healthy"}

    def pids(self) -> dict[str, int]:
        """Return the processes by their names."""
        listed = json.loads((self.state / "up.json").read_text())
        own = {name: process.pid for name, process in self._restarted.items()}
        return {name: entry["pid"] for name, entry in listed.items() if entry.get("pid")} | own

    def kill_one(self, name: str) -> None:
        """Kill a process, and wait for its end."""
        if restarted := self._restarted.get(name):
            restarted.kill()
        else:
            pid = self.pids()[name]
            os.kill(pid, signal.SIGKILL)
            await_that(f"{name} is gone", lambda: state_of(pid) == "Z")

    def start_one(self, name: str, admin: str, *options: str) -> None:
        """Start a killed process, under `--restart=never`. Tries until the old one's ports and files are free."""
        command = [self.weft, name.partition("-")[0], f"--config={self.state}/config/{name}.toml", *options]
        process = self._restarted[name] = Process(command, self.state / f"logs/{name}.log")

        def serves() -> str:
            if not process.is_running():
                process.start()
            return page(f"{admin}/metrics")

        await_that(f"{name} serves (see {process.log})", serves)

    def stop(self) -> None:
        """End all processes."""
        for process in self._restarted.values():
            process.kill()
        super().stop()
