"""A real vLLM or SGLang with an OpenAI API, to which a router can send requests."""

import contextlib
import json
import os
import sys
import urllib.request
from pathlib import Path

import psutil

from processes import HERE, PATIENCE, Process, page


def options(settings: dict) -> list[str]:
    """Converts settings to options of a command line. `True` makes a flag."""

    def option(name: str, value) -> str:
        text = "" if value is True else f"={value if isinstance(value, str) else json.dumps(value)}"
        return f"--{name.replace('_', '-')}{text}"

    return [option(*setting) for setting in settings.items()]


class Server(Process):
    """A `vllm serve`."""

    def __init__(self, model: Path, log: Path, address: str, settings: dict) -> None:
        """`settings` are additional settings of vLLM."""
        settings = {
            "host": address,
            "served_model_name": "tiny",
            "dtype": "bfloat16",
            "max_model_len": 1024,
            "block_size": 32,
            "num_gpu_blocks_override": 192,
        } | settings
        environment = {
            "VLLM_CPU_KVCACHE_SPACE": "1",
            "VLLM_CPU_OMP_THREADS_BIND": "nobind",
            "VLLM_NIXL_SIDE_CHANNEL_HOST": address,
            "OMP_NUM_THREADS": "1",
            "HF_HUB_OFFLINE": "1",
            "VLLM_NO_USAGE_STATS": "1",
        }
        command = ["vllm", "serve", str(model), "--enforce-eager", "--enable-prompt-tokens-details", *options(settings)]
        self._start(command, environment, address, log, settings.get("port", 8000))

    def _start(self, command: list[str], environment: dict[str, str], address: str, log: Path, port: int = 8000) -> None:
        self.url = f"http://{address}:{port}"
        super().__init__(command, log, environment)

    def ready(self) -> None:
        self.wait_until(lambda: page(f"{self.url}/health") is not None)

    def kill(self) -> None:
        """Kills the API process and its children, one of which has the cache. Spares the one that frees their shared memory."""
        if not self.is_running():
            return
        api = psutil.Process(self.pid)
        for process in [api, *api.children(recursive=True)]:
            # Some processes end by themselves once others are gone.
            with contextlib.suppress(psutil.NoSuchProcess):
                if "resource_tracker" not in " ".join(process.cmdline()):
                    process.kill()
        self.wait()


class SglangServer(Server):
    """An SGLang that works as part of a pair, unless `mode` is `null`. `more` are additional settings."""

    def __init__(self, model: Path, log: Path, address: str, mode: str, more: dict | None = None) -> None:
        settings = {
            "model_path": str(model),
            "host": address,
            "port": 8000,
            "served_model_name": "tiny",
            "device": "cpu",
            "attention_backend": "torch_native",
            "sampling_backend": "pytorch",
            "mem_fraction_static": 0.2,
            "max_total_tokens": 4096,
            "page_size": 32,
            "disaggregation_mode": mode,
            "disaggregation_transfer_backend": "nixl",
        } | (more or {})
        flags = ["--disable-overlap-schedule", "--skip-server-warmup", "--enable-cache-report"]
        cores = ",".join(map(str, sorted(os.sched_getaffinity(0))))
        environment = {"SGLANG_CPU_OMP_THREADS_BIND": cores, "OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}
        command = [sys.executable, str(HERE / "sglang_server.py"), *flags, *options(settings)]
        self._start(command, environment, address, log)


def complete(url: str, prompt: str | list[int], headers: dict[str, str] | None = None, **more) -> dict:
    """Like `Engine.generate`. Also returns the endpoint that a router picked, and where another engine can fetch the blocks."""
    body = {"model": "tiny", "prompt": prompt, "return_token_ids": True, "max_tokens": 40, "temperature": 0, "ignore_eos": True}
    headers = {"Content-Type": "application/json"} | (headers or {})
    request = urllib.request.Request(f"{url}/v1/completions", json.dumps(body | more).encode(), headers)
    with urllib.request.urlopen(request, timeout=PATIENCE) as response:
        answer, endpoint = json.load(response), response.headers["x-weft-endpoint"]
    return {
        "tokens": answer["choices"][0]["token_ids"],
        "cached": (answer["usage"]["prompt_tokens_details"] or {}).get("cached_tokens", 0),
        "endpoint": endpoint,
        "blocks": answer.get("kv_transfer_params"),
    }
