"""Starts real SGLangs, each forked from one process that has imported SGLang, and calls the methods of sglang_engine.py."""

import contextlib
import multiprocessing
import os
import signal
import traceback
from functools import partial
from pathlib import Path
from unittest import mock

from processes import HERE, PATIENCE

PAGE = 32
FORKS = multiprocessing.get_context("forkserver")


class SglangProcess:
    """An SGLang in processes of its own. `changes`: functions that run there before it starts."""

    def __init__(self, model: Path, log: Path, changes=(), **settings) -> None:
        self.log = log
        self._pipe, theirs = FORKS.Pipe()
        self._process = FORKS.Process(target=_serve, args=(theirs, model, log, changes, settings))
        FORKS.set_forkserver_preload(["sglang_engine"])
        path = os.pathsep.join(filter(None, [str(HERE), os.environ.get("PYTHONPATH")]))
        # OpenMP's threads do not survive a fork.
        environment = {"OMP_NUM_THREADS": "1", "SGLANG_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo", "HF_HUB_OFFLINE": "1"}
        with mock.patch.dict(os.environ, environment, PYTHONPATH=path, TORCHDYNAMO_DISABLE="1"):
            self._process.start()
        theirs.close()

    def __getattr__(self, method: str):
        return partial(self._call, method)

    def stop(self) -> None:
        if not self._pipe.closed:
            self._pipe.close()
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.kill()
            self._process.join()

    def _call(self, method: str, *args, **kwargs):
        with contextlib.suppress(EOFError, OSError):
            self._pipe.send((method, args, kwargs))
            if self._pipe.poll(PATIENCE):
                return self._pipe.recv()
        raise AssertionError(f"the engine did not answer to {method}:\n{self.log.read_text()[-4000:]}")


def _serve(pipe, model: Path, log: Path, changes, settings: dict) -> None:
    os.setsid()
    with log.open("w") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    try:
        from sglang_engine import Engine  # noqa: PLC0415 - the test's own process need not import SGLang

        for change in changes:
            change()
        engine = Engine(model, **settings)
        while True:
            method, args, kwargs = pipe.recv()
            pipe.send(getattr(engine, method)(*args, **kwargs))
    finally:
        traceback.print_exc()
        os.killpg(os.getpid(), signal.SIGKILL)
