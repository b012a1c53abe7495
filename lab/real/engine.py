"""A `vllm serve` on one of the testbed's hosts."""

import contextlib
import json
import os
import sys
import urllib.request
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

import psutil
from harness.ports import listens, page
from harness.process import Process
from prometheus_client.parser import text_string_to_metric_families

from testbed import HOSTS, Testbed

READY_SECONDS = 1800
"""A large model takes many minutes to load and compile."""
PORT = 8000
OFFLOAD_FILES = "/dev/shm/vllm_offload_"  # noqa: S108
PAGE_TOKENS = 32
"""vLLM's block size: the smallest that it has on a CPU."""


class Engine(Process):
    """An engine with half of the machine, or with a GPU of its own. `transfer` is its `--kv-transfer-config`."""

    def __init__(
        self,
        testbed: Testbed,
        host: int,
        logs: Path,
        transfer: Mapping[str, object] | None,
        options: Sequence[str],
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self._address = testbed.address(host)
        self.url = url(testbed, host)
        if listens(self._address, PORT):
            sys.exit(f"{self._address}:{PORT} is in use: stop what runs there, or choose another subnet with --subnet 127.x.y")
        command = ["vllm", "serve", str(testbed.folder), f"--served-model-name={testbed.model}", f"--dtype={testbed.dtype}"]
        command += [f"--host={self._address}", f"--port={PORT}", f"--block-size={PAGE_TOKENS}", "--enable-prompt-tokens-details"]
        if transfer:
            command.append(f"--kv-transfer-config={json.dumps(transfer)}")
        own = {"VLLM_NO_USAGE_STATS": "1", "HF_HUB_OFFLINE": "1"}
        if testbed.gpus:
            visible = os.environ.get("CUDA_VISIBLE_DEVICES")
            devices = visible.split(",") if visible else [str(number) for number in range(testbed.gpus)]
            own["CUDA_VISIBLE_DEVICES"] = devices[(host - 1) % testbed.gpus]
            command.append(f"--gpu-memory-utilization={0.85 if testbed.gpus >= len(HOSTS) else 0.4}")
        else:
            threads = max(1, len(os.sched_getaffinity(0)) // len(HOSTS))
            own |= {"VLLM_CPU_KVCACHE_SPACE": "1", "VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": str(threads)}
            # Without a worker process, which would take half a minute to import vLLM once more.
            own["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"
            command.append("--enforce-eager")
        super().__init__([*command, *options], logs / f"{name(host)}.log", {**own, **(environment or {})})
        if testbed.gpus == 1 and not any(option.startswith("--kv-cache-memory-bytes") for option in options):
            # While vLLM finds out how much of the device's memory it can use, no other engine may take any.
            self.wait_until_ready()

    def stop(self) -> None:
        """Stop it, and free the host memory that vLLM's offloading leaves behind."""
        mapped: set[str] = set()
        with contextlib.suppress(psutil.Error):
            for child in psutil.Process(self.pid).children(recursive=True):
                mapped |= {region.path for region in child.memory_maps()}
        super().stop()
        for path in mapped:
            if path.startswith(OFFLOAD_FILES):
                Path(path).unlink(missing_ok=True)

    def wait_until_ready(self) -> None:
        """Wait until it serves."""
        self.wait_until(lambda: page(f"{self.url}/health") is not None, READY_SECONDS)

    def computed_tokens(self) -> int:
        """Count the prompt tokens that it has computed."""
        return self.prompt_tokens()["local_compute"]

    def prompt_tokens(self) -> Counter[str]:
        """Return its prompt tokens so far, by vLLM's names for their sources. It is empty if the engine does not answer."""
        tokens: Counter[str] = Counter()
        try:
            with urllib.request.urlopen(f"{self.url}/metrics", timeout=30) as response:
                page = response.read().decode()
        except OSError:
            return tokens
        for family in text_string_to_metric_families(page):
            for sample in family.samples:
                if sample.name == "vllm:prompt_tokens_by_source_total":
                    tokens[sample.labels["source"]] += int(sample.value)
        return tokens


def name(host: int) -> str:
    """Return the name of a host's engine."""
    return f"engine-{host}"


def url(testbed: Testbed, host: int) -> str:
    """Return the URL of a host's engine."""
    return f"http://{testbed.address(host)}:{PORT}"
