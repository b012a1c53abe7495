"""A node daemon of its own, and settings with which engines attach to it."""

import os
import re
import signal
import subprocess
import time
import urllib.request
from pathlib import Path

PATIENCE = 60.0
"""Longest wait for anything, in seconds. Far longer than needed: it only ends tests that hang."""


def await_that(what: str, probe):
    """Return the first answer of ``probe`` that is true."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        if answer := probe():
            return answer
        time.sleep(0.01)
    msg = f"'{what}' did not come true within {PATIENCE:.0f} s"
    raise AssertionError(msg)


class Node:
    """Runs `weft node` on an address that the system finds free."""

    def __init__(self, folder: Path, memory: str = "64MiB") -> None:
        self.folder = folder
        folder.mkdir(parents=True)
        self.socket, self.log = folder / "engine" / "node.sock", folder / "log"
        settings = {
            "name": "n1",
            "host_memory": memory,
            "admin": "127.0.0.1:0",
            "socket": self.socket,
            "state_dir": folder / "state",
        }
        self._args = [arg for name, value in settings.items() for arg in ("--set", f'{name}="{value}"')]
        self.start()

    def start(self) -> None:
        with self.log.open("w") as log:
            # It ends with this process, also if that is killed.
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", os.environ["WEFT"], "node", *self._args], stdout=log, stderr=log
            )
        self.admin = await_that("the node serves", lambda: re.search(r"admin=(\S+)", self.log.read_text()))[1]

    def settings(self, name: str) -> dict:
        """Return weft's settings for an engine."""
        place = {"socket": str(self.socket), "endpoint": name, "url": "http://127.0.0.1:1"}
        return place | {"model": "tiny", "revision": "first", "verify_share": 0}

    def tier(self, name: str, **more) -> dict:
        """Return settings of vLLM with its own offloading, and weft as a tier below it."""
        extra = {
            "spec_name": "CpuTieringSpec",
            "spec_module_path": "cpu_tiering",
            "cpu_bytes_to_use": 4 << 20,
            "secondary_tiers": [{"type": "WeftTier", "module_path": "weft_kv.vllm.tier", **self.settings(name) | more}],
        }
        return {"kv_connector": "OffloadingConnector", "kv_role": "kv_both", "kv_connector_extra_config": extra}

    def engine(self, name: str, **more) -> dict:
        """Return settings of vLLM with which an engine attaches."""
        return {
            "kv_connector": "WeftConnector",
            "kv_connector_module_path": "weft_kv.vllm",
            "kv_role": "kv_both",
            "kv_connector_extra_config": self.settings(name) | more,
        }

    def metric(self, name: str) -> float:
        """Return the sum of a metric over all labels."""
        with urllib.request.urlopen(f"http://{self.admin}/metrics", timeout=5) as answer:
            lines = answer.read().decode().splitlines()
        return sum(float(line.rpartition(" ")[2]) for line in lines if re.match(rf"{name}[ {{]", line))

    def is_populating(self) -> bool:
        """Whether the node still faults in its memory. Until then, it evicts blocks from the part that it has."""
        try:
            return any("weft-populate" in name.read_text() for name in Path(f"/proc/{self.process.pid}/task").glob("*/comm"))
        except OSError:
            # A thread has just ended.
            return True

    def hang(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        await_that("the node hangs", self.hangs)

    def hangs(self) -> bool:
        return "\nState:\tT" in Path(f"/proc/{self.process.pid}/status").read_text()

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
