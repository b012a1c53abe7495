"""The processes of a test: a cluster of two nodes, run by `weft up`, and engines that the test controls."""

import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

HERE = Path(__file__).parent
PATIENCE = 600.0
"""Longest wait for anything, in seconds. Far longer than needed: it only ends tests that hang."""
SUBNET = os.environ.get("ENGINES_SUBNET", f"127.{1 + os.getpid() // 250 % 250}.{os.getpid() % 250}")
"""Loopback subnet, different for each test process."""


def await_that(what: str, probe):
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        if answer := probe():
            return answer
        time.sleep(0.02)
    msg = f"'{what}' did not come true within {PATIENCE:.0f} s"
    raise AssertionError(msg)


def metric(url: str, start: str) -> float:
    """Returns the sum of all samples whose names and labels begin with `start`."""
    with urllib.request.urlopen(f"{url}/metrics", timeout=5) as answer:
        lines = answer.read().decode().splitlines()
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(start))


def connector(settings: dict) -> dict:
    """Settings of a vLLM with weft's connector."""
    return {
        "kv_transfer_config": {
            "kv_connector": "WeftConnector",
            "kv_connector_module_path": "weft_kv.vllm",
            "kv_role": "kv_both",
            "kv_connector_extra_config": settings,
        }
    }


def tier(settings: dict) -> dict:
    """Settings of a vLLM with its own offloading, and weft as a tier below it."""
    extra = {
        # The same as TieringOffloadingSpec, which only copies on GPUs.
        "spec_name": "CpuTieringSpec",
        "spec_module_path": "cpu_tiering",
        "cpu_bytes_to_use": 4 << 20,
        "secondary_tiers": [{"type": "WeftTier", "module_path": "weft_kv.vllm.tier", **settings}],
    }
    return {
        "kv_transfer_config": {
            "kv_connector": "OffloadingConnector",
            "kv_role": "kv_both",
            "kv_connector_extra_config": extra,
        }
    }


class Cluster:
    """Three metadata members, two nodes, a router and simulated engines, on a loopback subnet of their own."""

    def __init__(self, weft: str, state: Path, contract_memory: str = "64MiB") -> None:
        self.weft, self.state = weft, state
        # Node daemons that were restarted by the test, and not by `weft up`.
        self._restarted: dict[int, subprocess.Popen] = {}
        state.mkdir(parents=True, exist_ok=True)
        args = ["up", "--no-replay", "--restart", "never", "--subnet", SUBNET, "--state", str(state)]
        # The nodes also need memory for the contract of the simulated engines.
        sizes = ["--host-memory", os.environ.get("ENGINES_HOST_MEMORY", "256MiB"), "--contract-memory", contract_memory]
        self._log = state / "up.log"
        with self._log.open("w") as log:
            self._up = subprocess.Popen([weft, *args, *sizes], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        await_that("weft up serves", self._serves)

    def _serves(self) -> bool:
        assert self._up.poll() is None, self._log.read_text()
        return "Ctrl-C" in self._log.read_text()

    def address(self, node: int) -> str:
        return f"{SUBNET}.{20 + node}"

    def socket(self, node: int) -> str:
        return str(self.state / f"data/node-{node}/socket/engine.sock")

    def engine(self, node: int | None, name: str) -> dict:
        """Settings with which an engine attaches to a node. Its URL is never called, and it loads whole hits."""
        return {"socket": self.socket(node), "endpoint": name, "url": "http://127.0.0.1:1", "model": "tiny", "verify_share": 0}

    def signal(self, node: int, what: signal.Signals) -> None:
        """Sends a signal to a node daemon."""
        os.kill(self._pid(node), what)

    def kill(self, node: int) -> None:
        pid = self._pid(node)
        os.kill(pid, signal.SIGKILL)
        if (daemon := self._restarted.get(node)) and daemon.pid == pid:
            daemon.wait()
        await_that("the daemon is gone", lambda: not Path(f"/proc/{pid}").exists() or "\nState:\tZ" in status(pid))

    def start_again(self, node: int) -> None:
        """Starts a killed node daemon. Retries until the files that the old one had locked are free."""

        def serves() -> bool:
            daemon = self._restarted.get(node)
            if daemon is None or daemon.poll() is not None:
                with (self.state / f"logs/node-{node}.log").open("a") as log:
                    config = str(self.state / f"config/node-{node}.toml")
                    self._restarted[node] = subprocess.Popen([self.weft, "node", "--config", config], stdout=log, stderr=log)
            try:
                return self.metric(node, "weft_node_memory_bytes") > 0
            except OSError:
                return False

        await_that("the daemon serves", serves)

    def configure(self, node: int, toml: str) -> None:
        """Restarts a node daemon with additional configuration."""
        with (self.state / f"config/node-{node}.toml").open("a") as config:
            config.write(f"\n{toml}\n")
        self.kill(node)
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
        self.kill(node)
        config = self.state / f"config/node-{node}.toml"
        smaller = re.sub(r'(contract_memory = )"(\d+)MiB"', lambda size: f'{size[1]}"{int(size[2]) - 2}MiB"', config.read_text())
        assert smaller != config.read_text(), config.read_text()
        config.write_text(smaller)
        self.start_again(node)

    def on_device(self, endpoint: str) -> int:
        """Number of blocks that the directory lists in an endpoint's device memory, as a router sees it; 0 if not listed."""
        return self._seen_by_router()["fabric"]["endpoints"].get(endpoint, {}).get("blocks") or 0

    def found(self, prompt: str, model: Path) -> int:
        """Number of leading tokens of a prompt that a node has. `weft lookup` tokenises and hashes the prompt as routers do."""
        args = ["--state", str(self.state), "--model", "tiny", "--tokenizer", str(model), "--prompt", "-", "--json"]
        answer = subprocess.run([self.weft, "lookup", *args], input=prompt, stdout=subprocess.PIPE, text=True, check=True)
        holders = [holder for prefix in json.loads(answer.stdout)["prefixes"] for holder in prefix["holders"]]
        return max((holder["tokens"] for holder in holders), default=0)

    def ranks_at(self, url: str) -> dict[str, str]:
        """Names and data-parallel ranks of the endpoints that a router reaches at a URL."""
        urls = ((endpoint["name"], *endpoint["url"].partition("#")) for endpoint in self._seen_by_router()["endpoints"])
        return {name: rank for name, base, _, rank in urls if base == url}

    def _seen_by_router(self) -> dict:
        with urllib.request.urlopen(f"http://{SUBNET}.31:7421/console/state", timeout=5) as answer:
            return json.load(answer)

    def metric(self, node: int, name: str) -> float:
        """Returns a metric of a node daemon, summed over all labels."""
        return metric(f"http://{self.address(node)}:7411", name)

    def _pid(self, node: int) -> int:
        daemon = self._restarted.get(node)
        return daemon.pid if daemon else json.loads((self.state / "up.json").read_text())[f"node-{node}"]["pid"]

    def stop(self) -> None:
        for daemon in self._restarted.values():
            daemon.kill()
            daemon.wait()
        self._up.send_signal(signal.SIGINT)
        self._up.wait(PATIENCE)


class Router:
    """A router without a cluster, in front of two engines. It only notices the end of an engine when a request fails."""

    url, admin = f"http://{SUBNET}.31:8080", f"http://{SUBNET}.31:7421"

    def __init__(self, log: Path, endpoints: dict[str, str], *settings: str):
        listed = ",".join(f'{{id="{name}",url="{url}"}}' for name, url in endpoints.items())
        own = [f'http="{SUBNET}.31:8080"', f'admin="{SUBNET}.31:7421"', 'health.every="1h"', f"endpoints=[{listed}]"]
        args = [arg for setting in (*own, *settings) for arg in ("--set", setting)]
        command = [os.environ["ENGINES_WEFT"], "router", *args]
        with log.open("w") as file:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    def ready(self):
        await_that("the router knows both engines", self._knows_both)

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def _knows_both(self) -> bool:
        try:
            return metric(self.admin, 'weft_router_endpoints{state="healthy"}') == 2
        except OSError:
            return False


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


def status(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return ""
