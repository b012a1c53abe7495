"""Both kinds of engines, with the flags of the README and the calls of an operator. `place` is `None` for one without weft."""

import contextlib
import json
import os
import random
import re
import signal
import urllib.error
from pathlib import Path

import engine
from engine_sglang import SglangEngine
from harness.ports import metric
from harness.waiting import await_that
from testbed import Testbed

from agents import CONTEXT_TOKENS
from client import ADMIN_KEY, PATIENCE, call

README = (Path(__file__).parents[2] / "README.md").read_text()
DEVICE_TOKENS = 4096
"""Less than the requests in flight need. With memory, the devices hold about two thirds of the agents' logs."""
STEP_TOKENS = 512
QUEUED_MAX = 64
SYSTEMD, KUBERNETES, CTRL_C = (os.killpg, signal.SIGTERM), (os.kill, signal.SIGTERM), (os.killpg, signal.SIGINT)
"""How these stop an engine."""


class Vllm(engine.Engine):
    """The two hosts have the executors that vLLM chooses for one GPU, and for several."""

    waiting = "vllm:num_requests_waiting"
    loading = "Starting to load model"
    probe = "is_sleeping"
    modes = ("abort", "keep", "wait")
    streams_chats = True
    hides_verification = True
    """Whether verified tokens are computed by requests of their own."""
    aborts_for_weights = False
    orderly_stops = (SYSTEMD, KUBERNETES, CTRL_C)
    """Those in which it writes back."""

    def __init__(self, testbed: Testbed, host: int, logs: Path, place: dict[str, str] | None) -> None:
        flag = json.loads(re.search(r"^vllm serve MODEL --kv-transfer-config '(.*)'$", README, re.MULTILINE)[1])
        options = [f"--max-model-len={CONTEXT_TOKENS}", f"--max-num-batched-tokens={STEP_TOKENS}"]
        options.append(f"--max-num-queued-reqs={QUEUED_MAX}")
        if testbed.gpus:
            # All three may share one.
            options += ["--gpu-memory-utilization=0.2", "--kv-cache-memory-bytes=1073741824", "--enable-sleep-mode"]
        if place:
            options.append(f"--num-gpu-blocks-override={DEVICE_TOKENS // engine.PAGE_TOKENS + 1}")
            options.append(f"--distributed-executor-backend={'uni' if host == 1 else 'mp'}")
        operable = {"VLLM_SERVER_DEV_MODE": "1", "VLLM_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo"}
        # By default, Triton's attention rounds float32 to ten bits.
        exact = {"TRITON_F32_DEFAULT": "ieee"}
        super().__init__(testbed, host, logs, place and flag, options, operable | exact | (place or {}))

    def reset(self) -> None:
        # Running requests make vLLM refuse this one.
        call(f"{self.url}/reset_prefix_cache")
        assert call(f"{self.url}/reset_prefix_cache?reset_running_requests=true")["success"]

    def pause(self, mode: str, chance: random.Random) -> None:
        call(f"{self.url}/pause?clear_cache={chance.choice(('true', 'false'))}&mode={mode}")

    def resume(self) -> None:
        call(f"{self.url}/resume")

    def sleep(self, mode: str) -> None:
        call(f"{self.url}/sleep?level=1&mode={mode}")

    def wake(self) -> None:
        call(f"{self.url}/wake_up")

    def load_weights(self, folder: Path) -> None:
        call(f"{self.url}/pause?mode=wait")
        call(f"{self.url}/collective_rpc", method="reload_weights", kwargs={"weights_path": str(folder)})
        self.resume()

    def has_all_pages(self) -> bool:
        await_that(f"{self.name} has all its pages", lambda: not metric(self.url, "vllm:kv_cache_usage_perc"), PATIENCE)
        # vLLM refuses that if a single page is held.
        return call(f"{self.url}/reset_prefix_cache")["success"]


class Sglang(SglangEngine):
    waiting = "sglang:num_queue_reqs"
    loading = "Load weight begin"
    probe = "v1/models"
    modes = ("abort", "retract")
    streams_chats = False
    """Its streams of chats have no token IDs."""
    hides_verification = False
    aborts_for_weights = True
    """Unless it is paused, it may count a finished request as running, and then keeps the KV of the old weights."""
    orderly_stops = (KUBERNETES,)

    def __init__(self, testbed: Testbed, host: int, logs: Path, place: dict[str, str] | None) -> None:
        flag = re.search(r"^python -m sglang.launch_server --model-path MODEL (.*)$", README, re.MULTILINE)[1]
        options = [f"--context-length={CONTEXT_TOKENS}", f"--chunked-prefill-size={STEP_TOKENS}", f"--admin-api-key={ADMIN_KEY}"]
        options += [f"--max-total-tokens={DEVICE_TOKENS}", flag] if place else [f"--max-total-tokens={16 * DEVICE_TOKENS}"]
        super().__init__(testbed, host, logs, options, place or {})

    def reset(self) -> None:
        # Running requests make SGLang refuse this one.
        self._flush()
        call(f"{self.url}/pause_generation", mode="retract")
        assert self._flush()
        self.resume()

    def pause(self, mode: str, chance: random.Random) -> None:
        call(f"{self.url}/pause_generation", mode=chance.choice((mode, "in_place")) if mode == "retract" else mode)

    def resume(self) -> None:
        call(f"{self.url}/continue_generation", torch_empty_cache=False)

    def sleep(self, mode: str) -> None:
        call(f"{self.url}/pause_generation", mode=mode)
        call(f"{self.url}/release_memory_occupation", tags=["kv_cache"])

    def wake(self) -> None:
        call(f"{self.url}/resume_memory_occupation", tags=["kv_cache"])
        self.resume()

    def load_weights(self, folder: Path) -> None:
        call(f"{self.url}/pause_generation", mode="abort")
        assert call(f"{self.url}/update_weights_from_disk", model_path=str(folder))["success"]
        self.resume()

    def has_all_pages(self) -> bool:
        """An idle SGLang that lacks a page ends, and one with a held page refuses the flush."""
        return await_that(f"{self.name} is flushed", self._flush, PATIENCE)

    def _flush(self) -> bool:
        with contextlib.suppress(urllib.error.HTTPError):
            call(f"{self.url}/flush_cache")
            return True
        return False


Engine = Vllm | Sglang
KINDS = {"vllm": Vllm, "sglang": Sglang}
