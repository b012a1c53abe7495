"""The processes of a test: Dynamo's frontend, its vLLM workers, and a node daemon for each of them."""

import json
import os
import socket
import sys
import urllib.request
from pathlib import Path

from harness.lone_node import LoneNode
from harness.process import Process
from harness.settings import connector_config
from harness.waiting import PATIENCE, await_that
from server import options

HOST = "127.0.0.1"
LISTENERS = "HTTP", "SYSTEM", "TCP_RPC", "TCP_RESPONSE_STREAM", "EVENT_PLANE"
ENVIRONMENT = {
    # Without addresses, Dynamo and vLLM look for a route to the internet.
    **{f"DYN_{listener}_HOST": HOST for listener in LISTENERS},
    "VLLM_HOST_IP": HOST,
    "VLLM_NIXL_SIDE_CHANNEL_HOST": HOST,
    "GLOO_SOCKET_IFNAME": "lo",
    "DYN_DISCOVERY_BACKEND": "file",
    "OTEL_EXPORT_ENABLED": "0",
    "HF_HUB_OFFLINE": "1",
    "VLLM_NO_USAGE_STATS": "1",
    "DO_NOT_TRACK": "1",
    "VLLM_CPU_KVCACHE_SPACE": "1",
    "VLLM_CPU_OMP_THREADS_BIND": "nobind",
    "OMP_NUM_THREADS": "1",
}
ENGINE = {
    "served_model_name": "tiny",
    "enforce_eager": True,
    "dtype": "bfloat16",
    "max_model_len": 1024,
    "block_size": 32,
    "num_gpu_blocks_override": 40,
}
"""Its device has room for two of the tests' prompts at most."""


class Stack:
    """One deployment of Dynamo. Its workers and their nodes have numbers."""

    def __init__(self, name: str, folder: Path, model: Path) -> None:
        assert [name for _, name in socket.if_nameindex() if name.startswith(("eth", "en", "wl"))] == [], "use run.sh"
        self._folder, self._model, self._logs = folder / name, model, Path(os.environ["LOGS"]) / name
        self._logs.mkdir(parents=True)
        self._processes: dict[str, Process] = {}
        self._start("frontend", [sys.executable, "-m", "dynamo.frontend", "--router-mode=kv", "--http-port=8000"])

    def start_node(self, number: int) -> dict:
        """Start a node with room for six prompts. Returns the configuration of weft's connector for it."""
        name = f"node-{number}"
        node = self._processes[name] = LoneNode(os.environ["WEFT"], self._folder / name, "2MiB", self._logs / f"{name}.log")
        return connector_config({"socket": str(node.socket), "deadline": 10, "load_deadline": 10, "verify_share": 0})

    def start_worker(self, number: int, transfer: dict, **more) -> None:
        settings = ENGINE | {
            "model": str(self._model),
            "kv_transfer_config": transfer | {"kv_load_failure_policy": "recompute"},
            "kv_events_config": {"enable_kv_cache_events": True, "publisher": "zmq", "endpoint": f"tcp://*:{5560 + number}"},
        }
        command = [sys.executable, "-m", "dynamo.vllm", *options(settings | more)]
        self._start(f"worker-{number}", command, VLLM_NIXL_SIDE_CHANNEL_PORT=str(5600 + number))

    def complete(self, prompt: list[int], worker: int | None = None, **nvext) -> dict:
        """Have a prompt answered, by the worker with this ID if one is given."""
        nvext["extra_fields"] = ["worker_id", "completion_token_ids"]
        body = {"model": "tiny", "prompt": prompt, "max_tokens": 24, "temperature": 0, "ignore_eos": True, "nvext": nvext}
        headers = {"Content-Type": "application/json"}
        if worker is not None:
            headers |= {"x-dynamo-worker-instance-id": str(worker), "x-dynamo-dp-rank": "0"}
        request = urllib.request.Request(f"http://{HOST}:8000/v1/completions", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=PATIENCE) as response:
            return json.load(response)

    def choice(self, prompt: list[int]) -> dict:
        """Ask the router which workers would get a prompt. None of them does."""
        return self.complete(prompt, annotations=["query_instance_id:"])["nvext"]["worker_id"]

    def await_that(self, what: str, probe):
        """Wait for something that may be refused until then, while all processes run."""

        def attempt():
            for process in self._processes.values():
                process.check()
            return probe()

        return await_that(what, attempt)

    def metric(self, node: int, start: str) -> float:
        return self._processes[f"node-{node}"].metric(start)

    def stop(self) -> None:
        for process in self._processes.values():
            process.kill()

    def _start(self, name: str, command: list[str], **more: str) -> None:
        environment = ENVIRONMENT | {"DYN_FILE_KV": str(self._folder / "discovery"), "HOME": str(self._folder)} | more
        self._processes[name] = Process(command, self._logs / f"{name}.log", environment)
