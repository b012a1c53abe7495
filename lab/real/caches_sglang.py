"""The caches that `make rivals ENGINE=sglang` compares. Each has the same memory on each host."""

import contextlib
import json
import os
from pathlib import Path

from harness.ports import listens
from harness.process import Process

from caches import OwnCaches, WeftNodes
from engine import PAGE_TOKENS
from engine_sglang import SglangEngine
from testbed import HOSTS
from workloads import Workload

HOST_CACHE = ["--enable-hierarchical-cache", "--hicache-write-policy=write_back"]
"""With SGLang's default policy, its host cache repeats the device."""

MASTER_PORT = 50051
CLIENT_PORT = 50052


class Sglang(OwnCaches):
    """Engines with only their own prefix cache."""

    def engine(self, host: int, workload: Workload, device_tokens: int) -> SglangEngine:  # noqa: D102
        sizes = [f"--chunked-prefill-size={workload.step_tokens}", f"--max-total-tokens={device_tokens}"]
        flags = self.flags(device_tokens * self._testbed.token_bytes)
        return SglangEngine(self._testbed, host, self._logs, [*sizes, *flags], self.variables(host))

    def flags(self, device_bytes: int) -> list[str]:  # noqa: ARG002
        """Return the flags that add the cache."""
        return []

    def hidden_tokens(self) -> int:
        """Return none: SGLang's requests compute what is verified."""
        return 0


class HiCache(Sglang):
    """SGLang's own host cache."""

    title = "SGLang's host cache"
    uses_memory = True

    def flags(self, device_bytes: int) -> list[str]:  # noqa: D102
        return [*HOST_CACHE, f"--hicache-ratio={self._memory / device_bytes}"]


class Mooncake(HiCache):
    """Mooncake Store below SGLang's host cache, which gets a fifth of the memory. The rest outlives the engines.

    That pool is a mere buffer, which beats one that writes through. With `write_back`, SGLang 1.0.1 runs out of memory.
    """

    title = "Mooncake Store"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self._package = Path(os.environ["MOONCAKE_PACKAGE"])
        self._own_bytes = self._memory // 5
        self._processes: list[Process] = []
        first = self._testbed.address(HOSTS[0])
        self._master = f"{first}:{MASTER_PORT}"
        options = [f"--rpc_address={first}", f"--rpc_port={MASTER_PORT}", f"--metrics_host={first}"]
        # By default, it uses nine tenths of its memory, and evicts nothing that was read within 10 s: a long time in this replay.
        options += ["--eviction_high_watermark_ratio=0.95", "--default_kv_lease_ttl=500"]
        self._start(stack, "master", MASTER_PORT, options)
        # One process has the memory of all hosts, since it takes no less than 16 MiB.
        size = len(HOSTS) * (self._memory - self._own_bytes) + self._lenders * self._memory
        options = [f"--global_segment_size={size}", "--metadata_server=P2PHANDSHAKE"]
        options += [f"--host={first}", f"--port={CLIENT_PORT}", f"--master_server_address={self._master}"]
        self._start(stack, "client", CLIENT_PORT, options)

    def _start(self, stack: contextlib.ExitStack, role: str, port: int, options: list[str]) -> None:
        command: list[str | Path] = [self._package / f"mooncake/mooncake_{role}", *options]
        process = Process(command, self._logs / f"mooncake-{role}.log", self.variables(HOSTS[0]))
        stack.callback(process.kill)
        self._processes.append(process)
        process.wait_until(lambda: listens(self._testbed.address(HOSTS[0]), port))

    def flags(self, device_bytes: int) -> list[str]:  # noqa: D102
        store = {"master_server_address": self._master, "metadata_server": "P2PHANDSHAKE", "protocol": "tcp"}
        extra = json.dumps(store | {"global_segment_size": 0, "prefetch_threshold": PAGE_TOKENS})
        flags = ["--enable-hierarchical-cache", f"--hicache-ratio={self._own_bytes / device_bytes}"]
        flags.append("--hicache-host-memory-mode=buffer_only")
        return [*flags, "--hicache-storage-backend=mooncake", f"--hicache-storage-backend-extra-config={extra}"]

    def variables(self, host: int) -> dict[str, str]:  # noqa: D102
        address = self._testbed.address(host)
        return {"PYTHONPATH": str(self._package), "MOONCAKE_LOCAL_HOSTNAME": address, "MC_TCP_BIND_ADDRESS": address}

    def pids(self) -> list[int]:  # noqa: D102
        return [process.pid for process in self._processes]


class Nodes(Sglang, WeftNodes):
    """weft's nodes as the host tier."""

    def flags(self, device_bytes: int) -> list[str]:  # noqa: ARG002, D102
        return ["--weft"]


class Weft(Nodes):
    """The same behind the router."""

    title = "weft"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        super().start(stack)
        self.router = self._weft.router


class Storage(Nodes):
    """weft's nodes below SGLang's host cache, which gets a fifth of the memory."""

    title = "weft's nodes as storage"

    def start(self, stack: contextlib.ExitStack) -> None:  # noqa: D102
        self._own_bytes = self._memory // 5
        self._memory -= self._own_bytes
        super().start(stack)

    def flags(self, device_bytes: int) -> list[str]:  # noqa: D102
        backend = {"backend_name": "weft", "module_path": "weft_kv.sglang", "class_name": "WeftStorage", "interface_v1": 1}
        # Prompts are shrunk, and so is the least length for a lookup.
        extra = json.dumps(backend | {"prefetch_threshold": PAGE_TOKENS})
        storage = ["--hicache-storage-backend=dynamic", f"--hicache-storage-backend-extra-config={extra}"]
        return [*HOST_CACHE, f"--hicache-ratio={self._own_bytes / device_bytes}", *storage]


ARMS: dict[str, type[OwnCaches]] = {
    "sglang": Sglang,
    "hicache": HiCache,
    "mooncake": Mooncake,
    "sglang-storage": Storage,
    "sglang-nodes": Nodes,
    "sglang-weft": Weft,
}
