"""The caches that `make rivals ENGINE=sglang` compares. Each has the same memory on each host."""

import contextlib
import json

from caches import OwnCaches, WeftNodes
from engine import PAGE_TOKENS
from engine_sglang import SglangEngine
from workloads import Workload

HOST_CACHE = ["--enable-hierarchical-cache", "--hicache-write-policy=write_back"]
"""With SGLang's default policy, its host cache repeats the device."""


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
    "sglang-storage": Storage,
    "sglang-nodes": Nodes,
    "sglang-weft": Weft,
}
