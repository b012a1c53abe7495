"""The processes of a test: a cluster of two nodes, run by `weft up`, and engines that the test controls."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "lab"))
from harness.ports import free_port, listens, metric, page
from harness.process import Process, state_of
from harness.settings import connector_config, tier_config
from harness.up import Up
from harness.waiting import PATIENCE, await_that

__all__ = ["free_port", "listens", "page"]

HERE = Path(__file__).parent
SUBNET = os.environ.get("ENGINES_SUBNET", f"127.{1 + os.getpid() // 250 % 250}.{os.getpid() % 250}")
"""Loopback subnet, different for each test process."""


def connector(settings: dict) -> dict:
    """Settings of a vLLM with weft's connector."""
    return {"kv_transfer_config": connector_config(settings)}


def tier(settings: dict) -> dict:
    """Settings of a vLLM with its own offloading, and weft as a tier below it."""
    return {"kv_transfer_config": tier_config(settings)}


class Cluster(Up):
    """Three metadata members, two nodes, a router and simulated engines, on a loopback subnet of their own."""

    def __init__(self, weft: str, state: Path, contract_memory: str = "64MiB") -> None:
        # The nodes also need memory for the contract of the simulated engines.
        sizes = ["--host-memory", os.environ.get("ENGINES_HOST_MEMORY", "256MiB"), "--contract-memory", contract_memory]
        super().__init__(weft, state, SUBNET, state / "up.log", "--no-replay", "--restart=never", *sizes)

    def engine(self, node: int | None, name: str) -> dict:
        """Settings with which an engine attaches to a node. Its URL is never called, and it loads whole hits."""
        return {"socket": self.socket(node), "endpoint": name, "url": "http://127.0.0.1:1", "model": "tiny", "verify_share": 0}

    def signal(self, node: int, what: signal.Signals) -> None:
        """Sends a signal to a node daemon."""
        os.kill(self.pids()[f"node-{node}"], what)

    def kill_node(self, node: int) -> None:
        self.kill_one(f"node-{node}")

    def stop_node(self, node: int) -> None:
        """Ends a node daemon, which saves its memory first."""
        pid = self.pids()[f"node-{node}"]
        os.kill(pid, signal.SIGTERM)
        await_that("the daemon has ended", lambda: state_of(pid) == "Z")

    def start_again(self, node: int) -> None:
        self.start_one(f"node-{node}", self.admin(node))
        await_that("the daemon has memory", lambda: self.metric(node, "weft_node_memory_bytes"))

    def restart_router(self, *settings: str) -> None:
        self.kill_one("router-1")
        self.start_one("router-1", self.console, *(f"--set={setting}" for setting in settings))

    def configure(self, node: int, toml: str) -> None:
        """Restarts a node daemon with additional configuration."""
        with (self.state / f"config/node-{node}.toml").open("a") as config:
            config.write(f"\n{toml}\n")
        self.kill_node(node)
        self.start_again(node)

    def stop_lending(self) -> None:
        """Restarts the daemons so that what a node evicts is lost. Else its peer has some of it, as timing decides."""
        for node in (1, 2):
            config = self.state / f"config/node-{node}.toml"
            config.write_text(f"pool_memory = false\n{config.read_text()}")
            self.kill_node(node)
            self.start_again(node)

    def await_disk(self, node: int) -> None:
        """Waits until a node has written to its disk what it will: the blocks that were used again. Nothing announces that."""
        written = -1.0

        def settled() -> bool:
            nonlocal written
            before, written = written, self.metric(node, 'weft_node_blocks{tier="disk"}')
            time.sleep(0.5)
            return written == before > 0

        await_that("all is written", settled)

    def lose_memory(self, node: int) -> None:
        """Kills a node daemon, and starts it with another size, so that it cannot take over the memory that its engines kept."""
        self.kill_node(node)
        config = self.state / f"config/node-{node}.toml"
        smaller = re.sub(r'(contract_memory = )"(\d+)MiB"', lambda size: f'{size[1]}"{int(size[2]) - 2}MiB"', config.read_text())
        assert smaller != config.read_text(), config.read_text()
        config.write_text(smaller)
        self.start_again(node)

    def on_device(self, endpoint: str) -> int:
        """Number of blocks that the directory lists in an endpoint's device memory, as a router sees it; 0 if not listed."""
        return self.seen_by_router()["fabric"]["endpoints"].get(endpoint, {}).get("blocks") or 0

    def await_listed(self) -> None:
        """Waits until the directory lists what the nodes have in memory. Only then does one node find the blocks of the other."""

        def is_listed() -> bool:
            fabric = self.seen_by_router()["fabric"]
            listed = {node["id"]: tier["blocks"] for node in fabric["nodes"] for tier in node["tiers"] if tier["tier"] == "host"}
            held = {f"node-{node}": self.metric(node, 'weft_node_blocks{tier="host"}') for node in (1, 2)}
            return listed == held and len({member.get("applied") for member in fabric["members"]}) == 1

        await_that("the directory lists all blocks", is_listed)

    def found(self, prompt: str, model: Path) -> int:
        """Number of leading tokens of a prompt that a node has. `weft lookup` tokenises and hashes the prompt as routers do."""
        args = ["--state", str(self.state), "--model", "tiny", "--tokenizer", str(model), "--prompt", "-", "--json"]
        answer = subprocess.run([self.weft, "lookup", *args], input=prompt, stdout=subprocess.PIPE, text=True, check=True)
        holders = [holder for prefix in json.loads(answer.stdout)["prefixes"] for holder in prefix["holders"]]
        return max((holder["tokens"] for holder in holders), default=0)

    def ranks_at(self, url: str) -> dict[str, str]:
        """Names and data-parallel ranks of the endpoints that a router reaches at a URL."""
        urls = ((endpoint["name"], *endpoint["url"].partition("#")) for endpoint in self.seen_by_router()["endpoints"])
        return {name: rank for name, base, _, rank in urls if base == url}

    def metric(self, node: int, name: str) -> float:
        """Returns a metric of a node daemon, summed over all labels."""
        return metric(self.admin(node), name)


class Router(Process):
    """A router without a cluster, in front of two engines. It only notices the end of an engine when a request fails."""

    url, admin = f"http://{SUBNET}.31:8080", f"http://{SUBNET}.31:7421"

    def __init__(self, log: Path, endpoints: dict[str, str], *settings: str):
        listed = ",".join(f'{{id="{name}",url="{url}"}}' for name, url in endpoints.items())
        own = [f'http="{SUBNET}.31:8080"', f'admin="{SUBNET}.31:7421"', 'health.every="1h"', f"endpoints=[{listed}]"]
        super().__init__([os.environ["ENGINES_WEFT"], "router", *(f"--set={setting}" for setting in (*own, *settings))], log)

    def ready(self):
        self.wait_until(lambda: metric(self.admin, 'weft_router_endpoints{state="healthy"}') == 2)


class Engine:
    """A vLLM in a separate process."""

    def __init__(
        self,
        model: Path,
        log: Path,
        settings: dict | None = None,
        script: str = "engine.py",
        environment: dict[str, str] | None = None,
    ) -> None:
        args = [sys.executable, str(HERE / script), str(model)]
        args += [json.dumps(settings)] if settings else []
        self._log = log
        self.has_weft = "WeftConnector" in str(settings)
        with log.open("w") as stderr:
            self._process = subprocess.Popen(
                args,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                text=True,
                env=os.environ | (environment or {}),
            )
        self._is_ready = False
        if os.environ.get("ENGINES_DEVICE") == "cuda":
            # One after another: while vLLM finds out how much of the device's memory it can use, nobody else may take any.
            self.ready()

    def ready(self) -> None:
        if not self._is_ready:
            assert self.hear() == {"ready": True}
        self._is_ready = True

    def attached(self) -> None:
        await_that("the engine is attached", lambda: self.ask({"counts": True})["attached"])

    def tell(self, order: dict) -> None:
        self._process.stdin.write(json.dumps(order) + "\n")
        self._process.stdin.flush()

    def hear(self) -> dict:
        line = self._process.stdout.readline()
        assert line, f"the engine ended:\n{self._log.read_text()[-4000:]}"
        return json.loads(line)

    def ask(self, order: dict) -> dict:
        self.tell(order)
        return self.hear()

    def generate(self, prompts: list[str], **order) -> list[dict]:
        return self.ask({"generate": prompts, "tokens": 40} | order)["results"]

    def stop(self) -> None:
        if self._process.stdin.closed:
            return
        self._process.stdin.close()
        try:
            self._process.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process.stdout.close()
