"""Lets an engine below a shell get SIGTERM.

Kubernetes signals a container's first process. A shell passes nothing on, and as process 1 it does not end either, so the pod
would stay for its whole grace period. The pod's ``preStop`` hook therefore signals the processes that are noted here.
"""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path
from typing import Final

SHELLS: Final = frozenset({"sh", "bash", "dash", "ash", "zsh", "busybox"})


def note_process(file: Path) -> None:
    """Write the ID of this process into a file, unless the signal would reach it, or is another program's concern."""
    with contextlib.suppress(OSError):
        file.unlink(missing_ok=True)
        if _is_below_shells():
            file.write_text(f"{os.getpid()}\n")


def _is_below_shells() -> bool:
    """Whether all ancestors are shells, of which the first has no trap for SIGTERM."""
    process = os.getppid()
    while process and Path(f"/proc/{process}/exe").readlink().name in SHELLS:
        lines = Path(f"/proc/{process}/status").read_text().splitlines()
        status = dict(line.split(":", 1) for line in lines)
        if process == 1:
            return not int(status["SigCgt"], 16) >> (signal.SIGTERM - 1) & 1
        process = int(status["PPid"])
    return False
