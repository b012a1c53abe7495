"""What is tested: a cluster with two `vllm serve`, one with each executor. A third one has no weft."""

import contextlib
import json
import re
from pathlib import Path

import safetensors.torch
from deployment import Deployment
from engine import PAGE_TOKENS, Engine
from testbed import HOSTS, Testbed

from agents import CONTEXT_TOKENS
from client import call

README = Path(__file__).parents[2] / "README.md"
FLAG = json.loads(re.search(r"^vllm serve MODEL --kv-transfer-config '(.*)'$", README.read_text(), re.MULTILINE)[1])
DEVICE_TOKENS = 4096
"""Less than the requests in flight need. With memory, the devices hold about two thirds of the agents' logs."""
MEMORY_TOKENS = 6144
DRIVE_TOKENS = 1 << 18
QUEUED_MAX = 64
EXECUTORS = {1: "uni", 2: "mp"}
"""Those that vLLM chooses for one GPU, and for several."""
OPERABLE = {"VLLM_SERVER_DEV_MODE": "1", "VLLM_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo"}


class Installation:
    def __init__(self, testbed: Testbed, stack: contextlib.ExitStack, logs: Path) -> None:
        self.folder = testbed.state
        self.weft = Deployment(testbed, stack, logs, MEMORY_TOKENS * testbed.token_bytes, DRIVE_TOKENS * testbed.token_bytes)
        sizes = [f"--max-model-len={CONTEXT_TOKENS}", "--max-num-batched-tokens=512", f"--max-num-queued-reqs={QUEUED_MAX}"]
        if testbed.gpus:
            # All three may share one.
            sizes += ["--gpu-memory-utilization=0.2", "--kv-cache-memory-bytes=1073741824", "--enable-sleep-mode"]
        self.reference = Engine(testbed, len(HOSTS) + 1, logs, None, sizes, OPERABLE)
        stack.callback(self.reference.kill)
        sizes.append(f"--num-gpu-blocks-override={DEVICE_TOKENS // PAGE_TOKENS + 1}")
        self.engines = {}
        for host, executor in EXECUTORS.items():
            options = [*sizes, f"--distributed-executor-backend={executor}"]
            self.engines[host] = Engine(testbed, host, logs, FLAG, options, OPERABLE | self.weft.place(host))
            stack.callback(self.engines[host].kill)
        self._weights = [testbed.folder, _retrain(testbed.folder, testbed.state / "retrained")]
        for engine in (self.reference, *self.engines.values()):
            engine.wait_until_ready()
        self.weft.router.await_engines(len(HOSTS))

    def load_weights(self, engine: Engine, version: int) -> None:
        call(f"{engine.url}/pause?mode=wait")
        call(f"{engine.url}/collective_rpc", method="reload_weights", kwargs={"weights_path": str(self._weights[version])})
        call(f"{engine.url}/resume")


def _retrain(model: Path, folder: Path) -> Path:
    weights = safetensors.torch.load_file(model / "model.safetensors")
    folder.mkdir(exist_ok=True)
    safetensors.torch.save_file({name: one.roll(1, 0) for name, one in weights.items()}, folder / "model.safetensors")
    return folder
