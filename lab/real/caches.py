"""The caches that `make rivals` compares. Each has the same memory on each host, and chunks of one page."""

import contextlib
import json
import time
from pathlib import Path
from typing import ClassVar

from harness.ports import listens, page
from harness.process import Process
from harness.settings import connector_config

import throttle
from deployment import Deployment, Router
from engine import PAGE_TOKENS, Engine, url
from engine_sglang import SglangEngine
from testbed import HOSTS, Testbed
from workloads import Workload

LMCACHE_PORT = 5555
VALKEY_PORT = 6379
PEER_PORT = 5710
WEFT_PORT = 7412


class OwnCaches:
    """Engines with only their own prefix cache. The other caches add to this."""

    title: ClassVar[str] = "sticky sessions"
    is_sticky: ClassVar[bool] = True
    uses_memory: ClassVar[bool] = False
    options: ClassVar[list[str]] = []
    """Further options of the engines."""
    environment: ClassVar[dict[str, str]] = {}

    def __init__(self, testbed: Testbed, logs: Path, memory: int, drive: int, lenders: int) -> None:
        self._testbed = testbed
        self._logs = logs
        self._memory = memory
        self._drive = drive
        self._lenders = lenders
        self.router: Router | None = None
        """Chooses the engine of each request, which names no session."""

    def start(self, stack: contextlib.ExitStack) -> None:
        """Start its processes, which `stack` will stop."""

    def engine(self, host: int, workload: Workload, device_tokens: int) -> Engine | SglangEngine:
        """Start a host's engine."""
        sizes = [
            f"--max-model-len={workload.context_tokens}",
            f"--max-num-batched-tokens={workload.step_tokens}",
            f"--num-gpu-blocks-override={device_tokens // PAGE_TOKENS + 1}",
        ]
        return Engine(self._testbed, host, self._logs, self.connector(host), [*sizes, *self.options], self.variables(host))

    def save_metrics(self) -> None:
        """Write its metrics beside the logs."""

    def hidden_tokens(self) -> int:
        """Count the tokens that it has had computed, and that the engines' metrics leave out."""
        return 0

    def connector(self, host: int) -> dict[str, object] | None:  # noqa: ARG002
        """Return the `--kv-transfer-config` of a host's engine."""
        return None

    def variables(self, host: int) -> dict[str, str]:  # noqa: ARG002
        """Return the environment of a host's engine."""
        return self.environment

    def hint(self, host: int) -> dict[str, object]:  # noqa: ARG002
        """Return what a router would add to a request whose prefix this host has."""
        return {}

    def pids(self) -> list[int]:
        """Return its processes."""
        return []

    def throttle(self, stack: contextlib.ExitStack, prefill_bytes_per_second: float) -> None:  # noqa: ARG002
        """Slow its links and drives down, in proportion to an engine that computes KV at this speed."""
        throttle.links([VALKEY_PORT, WEFT_PORT], prefill_bytes_per_second)


class RoundRobin(OwnCaches):
    """The same behind a plain load balancer."""

    title = "round-robin"
    is_sticky = False


class Offloading(OwnCaches):
    """vLLM's own offloading to host memory."""

    title = "vLLM's offloading"
    uses_memory = True
    environment: ClassVar[dict[str, str]] = {
        "PYTHONHASHSEED": "0",
        "PYTHONPATH": str(Path(__file__).parents[2] / "tests/engines"),
    }

    def connector(self, host: int) -> dict[str, object]:  # noqa: D102
        # vLLM copies between device and host only on GPUs.
        on_cpu = {"spec_name": "CpuTieringSpec", "spec_module_path": "cpu_tiering"}
        extra = {
            **({"spec_name": "TieringOffloadingSpec"} if self._testbed.gpus else on_cpu),
            "cpu_bytes_to_use": self._memory,
            "block_size": PAGE_TOKENS,
            "secondary_tiers": self._tiers(host),
        }
        return {"kv_connector": "OffloadingConnector", "kv_role": "kv_both", "kv_connector_extra_config": extra}

    def _tiers(self, host: int) -> list[object]:  # noqa: ARG002
        return []


class OffloadingWithPeers(Offloading):
    """The same with its tier that fetches from other engines over NIXL. That keeps idle engines polling."""

    title = "vLLM's offloading, peers"

    def _tiers(self, host: int) -> list[object]:
        return [{"type": "p2p", "host": self._testbed.address(host), "port": PEER_PORT}]

    def hint(self, host: int) -> dict[str, object]:  # noqa: D102
        source = {
            "kv_request_id": f"at-{time.monotonic_ns()}",
            "remote_host": self._testbed.address(host),
            "remote_port": PEER_PORT,
        }
        return {"kv_transfer_params": {"remote_kv_source": source}}


class LMCache(OwnCaches):
    """LMCache's server on each host."""

    title = "LMCache"
    uses_memory = True
    settings: ClassVar[dict[str, object]] = {}
    options: ClassVar[list[str]] = ["--disable-hybrid-kv-cache-manager"]
    environment: ClassVar[dict[str, str]] = {"LMCACHE_DISABLE_BANNER": "1", "LMCACHE_TRACK_USAGE": "false", "PYTHONHASHSEED": "0"}

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self._start_servers(stack, self._memory, [])

    def _start_servers(self, stack: contextlib.ExitStack, memory: int, options: list[str]) -> None:
        self._servers = {}
        for host in HOSTS:
            address = self._testbed.address(host)
            command = ["lmcache", "server", f"--host={address}", f"--port={LMCACHE_PORT}", f"--http-host={address}"]
            command += [f"--chunk-size={PAGE_TOKENS}", f"--l1-size-gb={memory / 2**30}", "--eviction-policy=LRU"]
            # By default, it evicts a fifth of its memory when four fifths are used.
            command += ["--eviction-trigger-watermark=0.9", "--eviction-ratio=0.1"]
            command += ["--supported-transfer-mode=auto", "--no-l1-use-lazy", f"--shm-name=rivals-{address}", "--disable-metrics"]
            self._servers[host] = Process([*command, *options], self._logs / f"lmcache-{host}.log", self.environment)
            stack.callback(self._servers[host].stop)
        for host in HOSTS:
            self._wait_for(host)

    def _wait_for(self, host: int) -> None:
        self._servers[host].wait_until(lambda: listens(self._testbed.address(host), LMCACHE_PORT))

    def connector(self, host: int) -> dict[str, object]:  # noqa: D102
        extra = {"lmcache.mp.host": f"tcp://{self._testbed.address(host)}", "lmcache.mp.port": LMCACHE_PORT, **self.settings}
        return {
            "kv_connector": "LMCacheMPConnector",
            "kv_role": "kv_both",
            "kv_load_failure_policy": "recompute",
            "kv_connector_extra_config": extra,
        }

    def pids(self) -> list[int]:  # noqa: D102
        return [server.pid for server in self._servers.values()]


class LazyLMCache(LMCache):
    """It stores only what a device is about to evict."""

    title = "LMCache, lazy"
    settings: ClassVar[dict[str, object]] = {"lmcache.mp.lazy_offload": True}


class LMCacheOverValkey(LMCache):
    """LMCache with half of each host's memory. The other halves are one Valkey."""

    title = "LMCache, Valkey"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        address = self._testbed.address(HOSTS[0])
        share = self._memory // 2
        command = ["valkey-server", "--bind", address, "--port", str(VALKEY_PORT), "--save", "", "--protected-mode", "no"]
        command += ["--maxmemory", str(share * len(HOSTS)), "--maxmemory-policy", "allkeys-lru"]
        self._valkey = Process(command, self._logs / "valkey.log")
        stack.callback(self._valkey.stop)
        self._valkey.wait_until(lambda: listens(address, VALKEY_PORT))
        adapter = {"type": "resp", "host": address, "port": VALKEY_PORT}
        self._start_servers(stack, self._memory - share, [f"--l2-adapter={json.dumps(adapter)}"])

    def pids(self) -> list[int]:  # noqa: D102
        return [*super().pids(), self._valkey.pid]


class WeftRouter(OwnCaches):
    """weft's router in front of engines that have nothing of weft."""

    title = "weft's router alone"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self.router = Router(self._testbed, self._logs, [f"--engine={url(self._testbed, host)}" for host in HOSTS])
        stack.callback(self.router.kill)

    def pids(self) -> list[int]:  # noqa: D102
        return [self.router.pid] if self.router else []


class WeftNodes(OwnCaches):
    """A node on each host, and three metadata members. Requests do not pass the router."""

    title = "weft's nodes, sticky"
    uses_memory = True

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self._weft = Deployment(self._testbed, stack, self._logs, self._memory, self._drive, lenders=self._lenders)

    def save_metrics(self) -> None:  # noqa: D102
        for host in self._weft.nodes:
            (self._logs / f"node-{host}.metrics").write_text(page(f"{self._weft.admin(host)}/metrics"))

    def hidden_tokens(self) -> int:  # noqa: D102
        return int(self._weft.total("weft_node_verified_tokens_total"))

    def connector(self, host: int) -> dict[str, object]:  # noqa: ARG002, D102
        return connector_config({"block_tokens": PAGE_TOKENS})

    def variables(self, host: int) -> dict[str, str]:  # noqa: D102
        return self._weft.place(host)

    def pids(self) -> list[int]:  # noqa: D102
        return [one.pid for one in (*self._weft.members.values(), *self._weft.nodes.values(), self.router) if one]

    def throttle(self, stack: contextlib.ExitStack, prefill_bytes_per_second: float) -> None:  # noqa: D102
        super().throttle(stack, prefill_bytes_per_second)
        for host in HOSTS if self._drive else ():
            node, block_bytes = self._weft.nodes[host].pid, PAGE_TOKENS * self._testbed.token_bytes
            stack.callback(throttle.drive(node, block_bytes, prefill_bytes_per_second, self._logs).stop)


class Weft(WeftNodes):
    """The whole product: those, behind the router."""

    title = "weft"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        super().start(stack)
        self.router = self._weft.router


ARMS: dict[str, type[OwnCaches]] = {
    "round-robin": RoundRobin,
    "sticky": OwnCaches,
    "offloading": Offloading,
    "peers": OffloadingWithPeers,
    "lmcache": LMCache,
    "lazy": LazyLMCache,
    "valkey": LMCacheOverValkey,
    "router": WeftRouter,
    "nodes": WeftNodes,
    "weft": Weft,
}
