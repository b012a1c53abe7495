"""The caches that `make rivals` compares. Each has the same memory on each host, and chunks of the same size."""

import contextlib
import json
import os
import signal
import time
from pathlib import Path
from typing import ClassVar

from cluster import Cluster
from process import Process, listens
from testbed import HOSTS, Testbed

CHUNK_TOKENS = 64
RECOVERY_SECONDS = 25
"""Time that engines get to find a restarted server: LMCache's connector has to see two of its heartbeats, 10 s apart."""
LMCACHE_PORT = 5555
VALKEY_PORT = 6379
PEER_PORT = 5710


class NoCache:
    """Engines with only their own prefix cache. The other caches add to this."""

    title: ClassVar[str] = "no cache"
    options: ClassVar[list[str]] = []
    """Further options of the engines."""
    environment: ClassVar[dict[str, str]] = {}

    def __init__(self, testbed: Testbed, logs: Path, memory: int) -> None:
        self._testbed = testbed
        self._logs = logs
        self._memory = memory

    def start(self, stack: contextlib.ExitStack) -> None:
        """Start its processes, which `stack` will stop."""

    def connector(self, host: int) -> dict[str, object] | None:  # noqa: ARG002
        """Return the `--kv-transfer-config` of a host's engine."""
        return None

    def hint(self, host: int) -> dict[str, object]:  # noqa: ARG002
        """Return what a router would add to a request whose prefix this host has."""
        return {}

    def pids(self) -> list[int]:
        """Return its processes."""
        return []

    def kill_server(self, host: int) -> None:
        """Kill its process on a host, if it has one, and have it started again."""


class Offloading(NoCache):
    """vLLM's own offloading to host memory, with its tier that fetches from other engines over NIXL."""

    title = "vLLM's offloading"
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
            "block_size": CHUNK_TOKENS,
            "secondary_tiers": [{"type": "p2p", "host": self._testbed.address(host), "port": PEER_PORT}],
        }
        return {"kv_connector": "OffloadingConnector", "kv_role": "kv_both", "kv_connector_extra_config": extra}

    def hint(self, host: int) -> dict[str, object]:  # noqa: D102
        source = {
            "kv_request_id": f"at-{time.monotonic_ns()}",
            "remote_host": self._testbed.address(host),
            "remote_port": PEER_PORT,
        }
        return {"kv_transfer_params": {"remote_kv_source": source}}


class LMCache(NoCache):
    """LMCache's server on each host."""

    title = "LMCache"
    options: ClassVar[list[str]] = ["--disable-hybrid-kv-cache-manager"]
    environment: ClassVar[dict[str, str]] = {"LMCACHE_DISABLE_BANNER": "1", "LMCACHE_TRACK_USAGE": "false", "PYTHONHASHSEED": "0"}

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self._start_servers(stack, self._memory, [])

    def _start_servers(self, stack: contextlib.ExitStack, memory: int, options: list[str]) -> None:
        self._servers = {}
        for host in HOSTS:
            address = self._testbed.address(host)
            command = ["lmcache", "server", f"--host={address}", f"--port={LMCACHE_PORT}", f"--http-host={address}"]
            command += [f"--chunk-size={CHUNK_TOKENS}", f"--l1-size-gb={memory / 2**30}", "--eviction-policy=LRU"]
            command += ["--supported-transfer-mode=auto", "--no-l1-use-lazy", f"--shm-name=rivals-{address}", "--disable-metrics"]
            self._servers[host] = Process(f"lmcache-{host}", [*command, *options], self._logs, self.environment)
            stack.callback(self._servers[host].stop)
        for host in HOSTS:
            self._wait_for(host)

    def _wait_for(self, host: int) -> None:
        self._servers[host].wait_until(lambda: listens(self._testbed.address(host), LMCACHE_PORT))

    def connector(self, host: int) -> dict[str, object]:  # noqa: D102
        extra = {"lmcache.mp.host": f"tcp://{self._testbed.address(host)}", "lmcache.mp.port": LMCACHE_PORT}
        return {
            "kv_connector": "LMCacheMPConnector",
            "kv_role": "kv_both",
            "kv_load_failure_policy": "recompute",
            "kv_connector_extra_config": extra,
        }

    def pids(self) -> list[int]:  # noqa: D102
        return [server.pid for server in self._servers.values()]

    def kill_server(self, host: int) -> None:  # noqa: D102
        self._servers[host].kill()
        # By then the engine has missed a heartbeat, without which it would not register with the new server.
        time.sleep(RECOVERY_SECONDS)
        self._servers[host].start()
        self._wait_for(host)
        time.sleep(RECOVERY_SECONDS)


class LMCacheOverValkey(LMCache):
    """The same with half of each host's memory. The other halves are one Valkey."""

    title = "LMCache, Valkey"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        address = self._testbed.address(HOSTS[0])
        share = self._memory // 2
        command = ["valkey-server", "--bind", address, "--port", str(VALKEY_PORT), "--save", "", "--protected-mode", "no"]
        command += ["--maxmemory", str(share * len(HOSTS)), "--maxmemory-policy", "allkeys-lru"]
        self._valkey = Process("valkey", command, self._logs)
        stack.callback(self._valkey.stop)
        self._valkey.wait_until(lambda: listens(address, VALKEY_PORT))
        adapter = {"type": "resp", "host": address, "port": VALKEY_PORT}
        self._start_servers(stack, self._memory - share, [f"--l2-adapter={json.dumps(adapter)}"])

    def pids(self) -> list[int]:  # noqa: D102
        return [*super().pids(), self._valkey.pid]


class Weft(NoCache):
    """A node on each host, and three metadata members. Requests do not pass the router."""

    title = "weft"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self._cluster = Cluster(self._testbed, self._logs, self._memory)
        stack.callback(self._cluster.stop)

    def connector(self, host: int) -> dict[str, object]:  # noqa: D102
        return self._cluster.connector(host)

    def pids(self) -> list[int]:  # noqa: D102
        return [pid for name, pid in self._cluster.pids().items() if not name.startswith("router")]

    def kill_server(self, host: int) -> None:  # noqa: D102
        os.kill(self._cluster.pids()[f"node-{host}"], signal.SIGKILL)
        time.sleep(RECOVERY_SECONDS)


CACHES: dict[str, type[NoCache]] = {
    "none": NoCache,
    "offloading": Offloading,
    "lmcache": LMCache,
    "valkey": LMCacheOverValkey,
    "weft": Weft,
}
