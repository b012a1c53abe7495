"""A program that runs beside a script, and never outlives it."""

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from harness.waiting import PATIENCE, Failed, T, await_that

STOP_SECONDS = 30
"""Longest wait for a program to end by itself."""


class Ended(Exception):  # noqa: N818 - it is read as an outcome
    """A process has ended by itself."""


class Process:
    """A command with its own process group. It appends to its log, and can be started again."""

    orphan_signal = "TERM"
    """What it gets when the thread that has started it ends, also by SIGKILL."""

    def __init__(
        self,
        command: Sequence[str | Path],
        log: Path,
        environment: Mapping[str, str] | None = None,
        stdin: socket.socket | None = None,
    ) -> None:
        self.name = log.stem
        self.log = log
        self._command = ["setpriv", f"--pdeathsig={self.orphan_signal}", *map(str, command)]
        self._environment = {**os.environ, **(environment or {})}
        self._stdin = stdin.fileno() if stdin else subprocess.DEVNULL
        log.parent.mkdir(parents=True, exist_ok=True)
        self.start()

    def start(self) -> None:
        """Start the program, without waiting for it."""
        self._is_killed = False
        with self.log.open("ab") as log:
            self._log_offset = log.tell()
            self._child = subprocess.Popen(
                self._command, stdin=self._stdin, stdout=log, stderr=log, env=self._environment, start_new_session=True
            )

    @property
    def pid(self) -> int:
        """ID of its first process."""
        return self._child.pid

    def output(self) -> str:
        """Return what it has logged since it was last started."""
        return self.log.read_bytes()[self._log_offset :].decode(errors="replace")

    def is_running(self) -> bool:
        """Whether its first process has yet to end."""
        return self._child.poll() is None

    def check(self) -> None:
        """Raise `Ended` unless it runs."""
        if not self.is_running():
            tail = "\n".join(self.output().splitlines()[-30:])
            raise Ended(f"{self.name} has ended with exit code {self._child.returncode}. Its log {self.log} ends with\n{tail}")

    def wait_until(self, is_ready: Callable[[], T | None], patience: float = PATIENCE) -> T:
        """Wait for a condition, unless the program ends first."""

        def probe() -> T | None:
            self.check()
            return is_ready()

        return await_that(f"{self.name} is ready (see {self.log})", probe, patience)

    def send_signal(self, what: signal.Signals) -> None:
        """Send a signal to its first process."""
        self._child.send_signal(what)

    def wait(self, patience: float = PATIENCE) -> int:
        """Return its exit code."""
        try:
            return self._child.wait(patience)
        except subprocess.TimeoutExpired:
            raise Failed(f"{self.name} did not end within {patience:.0f} s") from None

    def kill(self) -> None:
        """Send SIGKILL to all its processes."""
        # Afterwards, another process may get its ID.
        if not self._is_killed:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
        self._is_killed = True
        self.wait()

    def stop(self) -> None:
        """Ask it to end, and kill what remains."""
        self.send_signal(signal.SIGTERM)
        with contextlib.suppress(Failed):
            self.wait(STOP_SECONDS)
        self.kill()


def state_of(pid: int) -> str:
    """Return the kernel's letter for the state of any process: `T` if it is stopped, `Z` if it has ended."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
        # The first thread may end before the others, which keep the ports in use.
        return "R" if state == "Z" and len(list(Path(f"/proc/{pid}/task").iterdir())) > 1 else state
    except OSError:
        return "Z"
