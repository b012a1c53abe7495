"""Whole vLLM engines, each in a process that is forked from one import of vLLM, so that it starts within seconds.

Forked engines have the same order of sets, and the same host. One that must not gets an interpreter and a host name of its own.
"""

import contextlib
import gc
import importlib
import json
import multiprocessing
import os
import socket
import subprocess
import sys
import time
import traceback
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "VLLM_NO_USAGE_STATS": "1", "DO_NOT_TRACK": "1", "TQDM_DISABLE": "1"}
os.environ |= {"VLLM_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}
# A pool of threads would not survive the fork.
os.environ |= {"OMP_NUM_THREADS": "1", "TOKENIZERS_PARALLELISM": "false"}

import cloudpickle
from processes import PATIENCE, await_that
from vllm import LLM, ModelRegistry, SamplingParams
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.platforms import current_platform

# The import of the worker for CPUs replaces torch's streams and events by placeholders.
WORKER = "v1.worker.cpu_worker" if current_platform.is_cpu() else "v1.worker.gpu_worker"
for module in (WORKER, "v1.engine.core", "v1.core.sched.scheduler", "model_executor.models.llava"):
    importlib.import_module(f"vllm.{module}")
gc.freeze()

USUAL = {
    "max_model_len": 1024,
    "block_size": 32,
    "enforce_eager": True,
    "dtype": "bfloat16",
    "max_num_seqs": 16,
    "kv_cache_memory_bytes": 32 << 20,
    "max_num_batched_tokens": 2048,
    "gpu_memory_utilization": 0.05,
}


class Response(NamedTuple):
    cached: int
    tokens: list[int]


class Engine:
    """A vLLM. ``prepare`` runs in its process before it starts."""

    def __init__(self, model: Path, log: Path, prepare=None, **settings) -> None:
        self.log = log
        context = multiprocessing.get_context("fork")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(theirs, model, log, prepare, USUAL | settings))
        self._process.start()
        theirs.close()

    def call(self, function, *args, **kwargs):
        """Return ``function(llm, …)`` from the engine's process."""
        try:
            self._pipe.send_bytes(cloudpickle.dumps((function, args, kwargs)))
            if self._pipe.poll(PATIENCE):
                return self._pipe.recv()
        except (EOFError, ConnectionError):
            pass
        raise AssertionError(f"the engine has failed:\n{self.log.read_text()[-6000:]}")

    def ask(self, prompt, **more) -> Response:
        return self.call(generate, [prompt], **more)[0]

    def ask_anew(self, prompt, **more) -> Response:
        """Ask with vLLM's own caches emptied."""
        self.forget()
        return self.ask(prompt, **more)

    def forget(self) -> None:
        self.call(forget)

    def compute(self, prompt, **more) -> Response:
        """Ask with a new salt, for which nothing is cached."""
        return self.ask(prompt, salt=str(time.time_ns()), **more)

    def stop(self) -> None:
        if self._process.is_alive():
            with contextlib.suppress(AssertionError):
                self.call(lambda llm: llm.llm_engine.engine_core.shutdown())
        self._process.kill()
        self._process.join()


class Replica(Engine):
    """A vLLM as in a pod. ``variables``: its environment, with ``HOSTNAME``."""

    def __init__(self, model: Path, log: Path, variables: dict, **settings) -> None:
        self.log = log
        self._pipe, theirs = multiprocessing.Pipe()
        # Containers may forbid namespaces. There, only Python's name of the host changes.
        own_host = ["unshare", "--user", "--map-current-user", "--keep-caps", "--uts"]
        has_own_host = subprocess.run([*own_host, "true"], capture_output=True).returncode == 0
        command = [*own_host * has_own_host, sys.executable, __file__, str(theirs.fileno())]
        environment = os.environ | {"PYTHONHASHSEED": "random"} | variables
        self._process = subprocess.Popen(command, env=environment, pass_fds=[theirs.fileno()])
        theirs.close()
        self._pipe.send((has_own_host, variables, model, log, USUAL | settings))

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()


def _serve_replica(pipe: Connection) -> None:
    has_own_host, variables, model, log, settings = pipe.recv()
    os.environ.update(variables)
    if has_own_host:
        socket.sethostname(variables["HOSTNAME"])
    else:
        socket.gethostname = lambda: variables["HOSTNAME"]
    _serve(pipe, model, log, None, settings)


def _serve(pipe, model: Path, log: Path, prepare, settings: dict) -> None:
    file = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    for stream in (1, 2):
        os.dup2(file, stream)
    try:
        if prepare:
            prepare()
        # Otherwise vLLM starts another Python to inspect each class.
        drafts = ["EagleLlamaForCausalLM", "MiMoMTPModel"] if "speculative_config" in settings else []
        for kind in json.loads((model / "config.json").read_text())["architectures"] + drafts:
            ModelRegistry.register_model(kind, ModelRegistry.models[kind].load_model_cls())
        llm = LLM(str(model), **settings)
        while True:
            function, args, kwargs = cloudpickle.loads(pipe.recv_bytes())
            pipe.send(function(llm, *args, **kwargs))
    except BaseException:
        traceback.print_exc()
    os._exit(1)


def scheduler(llm):
    return llm.llm_engine.engine_core.engine_core.scheduler


def block_tokens(llm) -> int:
    return scheduler(llm).connector._scheduler._plan.block_tokens  # noqa: SLF001


def offloading(llm):
    """Return the manager of vLLM's own offloading, if it has one."""
    half = getattr(scheduler(llm).connector, "connector_scheduler", None)
    return half and half.manager


def await_attached(llm) -> None:
    parts = offloading(llm).secondary_tiers if offloading(llm) else [scheduler(llm).connector, get_kv_transfer_group()]
    assert not getattr(parts[0], "_is_off", True), "weft is off"
    await_that("the engine is attached", lambda: all(part.attached for part in parts))


def settle(llm) -> None:
    """Step the engine until its blocks are stored."""
    while scheduler(llm).has_requests():
        llm.llm_engine.engine_core.get_output()
        time.sleep(0.001)


def forget(llm) -> None:
    settle(llm)
    assert llm.reset_prefix_cache()
    if manager := offloading(llm):
        manager.primary_tier.reset_cache()


def greedy(tokens: int = 10) -> SamplingParams:
    return SamplingParams(temperature=0, max_tokens=tokens, ignore_eos=True, detokenize=False)


def generate(llm, prompts, salt=None, lora=None, tokens=10) -> list[Response]:
    salted = {"cache_salt": salt} if salt else {}
    prompts = [(one if isinstance(one, dict) else {"prompt_token_ids": one}) | salted for one in prompts]
    outputs = llm.generate(prompts, greedy(tokens), lora_request=lora, use_tqdm=False)
    settle(llm)
    return [Response(one.num_cached_tokens, list(one.outputs[0].token_ids)) for one in outputs]


if __name__ == "__main__":
    _serve_replica(Connection(int(sys.argv[1])))
