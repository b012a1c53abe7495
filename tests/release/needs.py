"""What a check needs of the machine, and cannot install."""

import os
import platform
import shutil
import subprocess
from collections.abc import Callable
from typing import NamedTuple


class Need(NamedTuple):
    name: str
    is_met: Callable[[], bool]


def succeeds(*command: str) -> bool:
    try:
        return subprocess.run(command, capture_output=True, timeout=30).returncode == 0
    except (OSError, subprocess.TimeoutExpired):
        return False


def program(name: str) -> Need:
    return Need(f"{name} in PATH", lambda: shutil.which(name) is not None)


ROOT = Need("root", lambda: os.geteuid() == 0)
NAMESPACES = Need("network namespaces", lambda: succeeds("unshare", "--map-root-user", "--net", "true"))
DOCKER = Need("a running docker", lambda: succeeds("docker", "info"))
GPU = Need("an NVIDIA GPU", lambda: succeeds("nvidia-smi"))
X86 = Need("x86", lambda: platform.machine() == "x86_64")
