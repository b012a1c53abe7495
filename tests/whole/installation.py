"""What is tested: a cluster with two engines. A third one has no weft."""

import contextlib
import shutil
from pathlib import Path

import safetensors.torch
from deployment import Deployment
from testbed import HOSTS, Testbed

from engines import Engine

MEMORY_TOKENS = 6144
DRIVE_TOKENS = 1 << 18


class Installation:
    def __init__(self, testbed: Testbed, stack: contextlib.ExitStack, logs: Path, kind: type[Engine]) -> None:
        self.folder = testbed.state
        self.kind = kind
        self.weft = Deployment(testbed, stack, logs, MEMORY_TOKENS * testbed.token_bytes, DRIVE_TOKENS * testbed.token_bytes)
        self.reference = kind(testbed, len(HOSTS) + 1, logs, None)
        stack.callback(self.reference.kill)
        self.engines = {}
        for host in HOSTS:
            self.engines[host] = kind(testbed, host, logs, self.weft.place(host))
            stack.callback(self.engines[host].kill)
        self.weights = [testbed.folder, _retrain(testbed.folder, testbed.state / "retrained")]
        for engine in (self.reference, *self.engines.values()):
            engine.wait_until_ready()
        self.weft.router.await_engines(len(HOSTS))


def _retrain(model: Path, folder: Path) -> Path:
    weights = safetensors.torch.load_file(model / "model.safetensors")
    folder.mkdir(exist_ok=True)
    shutil.copy(model / "config.json", folder)
    safetensors.torch.save_file({name: one.roll(1, 0) for name, one in weights.items()}, folder / "model.safetensors")
    return folder
