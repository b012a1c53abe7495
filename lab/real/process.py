"""A program that runs beside a script, with its children, and never outlives it."""

import contextlib
import ctypes
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import psutil

READY_SECONDS = 1800
"""Longest wait for a program to serve. A large model takes many minutes to load and compile."""
STOP_SECONDS = 30
"""Longest wait for a program to end by itself."""
PR_SET_PDEATHSIG = 1


class Process:
    """A command with its own process group and log file. It can be started again."""

    def __init__(self, name: str, command: Sequence[str], logs: Path, environment: Mapping[str, str] | None = None) -> None:
        self.name = name
        self.log = logs / f"{name}.log"
        self._command = command
        self._environment = {**os.environ, **(environment or {})}
        logs.mkdir(parents=True, exist_ok=True)
        self.log.write_text("")
        self.start()

    def start(self) -> None:
        """Start the program, without waiting for it."""
        with self.log.open("a") as log:
            self._child = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,
                preexec_fn=_end_with_parent,  # noqa: PLW1509 - it takes no lock
            )

    @property
    def pid(self) -> int:
        """ID of its first process."""
        return self._child.pid

    def wait_until(self, is_ready: Callable[[], bool]) -> None:
        """Wait for a condition. Ends the script with the end of the log if the program ends first."""
        until = time.monotonic() + READY_SECONDS
        while not is_ready():
            if self._child.poll() is not None or time.monotonic() > until:
                tail = "\n".join(self.log.read_text(errors="replace").splitlines()[-15:])
                sys.exit(f"{self.name} did not come up. Its log {self.log} ends with\n{tail}")
            time.sleep(0.2)

    def kill(self) -> None:
        """Send SIGKILL to all its processes."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self._child.wait()

    def stop(self) -> None:
        """Ask it to end, and kill what remains."""
        self._child.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._child.wait(STOP_SECONDS)
        self.kill()


def _end_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)


def listens(address: str, port: int) -> bool:
    """Whether a TCP port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the processor time that these processes and their children have had."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(psutil.NoSuchProcess):
            first = psutil.Process(pid)
            for process in [first, *first.children(recursive=True)]:
                times = process.cpu_times()
                total += times.user + times.system
    return total


def step(what: str) -> None:
    """Say which step begins."""
    print(f"==> {what}", file=sys.stderr, flush=True)
