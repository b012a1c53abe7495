"""A node daemon of its own, and settings with which engines attach to it."""

import functools
import os
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "lab"))
from harness import waiting
from harness.lone_node import LoneNode
from harness.process import Process, state_of
from harness.settings import as_options, connector_config, tier_config

__all__ = ["Process", "as_options"]

PATIENCE = 60.0
"""Longest wait for anything, in seconds. Far longer than needed: it only ends tests that hang."""

await_that = functools.partial(waiting.await_that, patience=PATIENCE)


class Node(LoneNode):
    def __init__(self, folder: Path, memory: str = "64MiB") -> None:
        self.folder = folder
        super().__init__(os.environ["WEFT"], folder, memory, folder / "n1.log")

    def settings(self, name: str) -> dict:
        """Return weft's settings for an engine."""
        place = {"socket": str(self.socket), "endpoint": name, "url": "http://127.0.0.1:1"}
        return place | {"model": "tiny", "revision": "first", "verify_share": 0}

    def tier(self, name: str, **more) -> dict:
        """Return settings of vLLM with its own offloading, and weft as a tier below it."""
        return tier_config(self.settings(name) | more)

    def engine(self, name: str, **more) -> dict:
        """Return settings of vLLM with which an engine attaches."""
        return connector_config(self.settings(name) | more)

    def is_populating(self) -> bool:
        """Whether the node still faults in its memory. Until then, it evicts blocks from the part that it has."""
        try:
            return any("weft-populate" in name.read_text() for name in Path(f"/proc/{self.pid}/task").glob("*/comm"))
        except OSError:
            # A thread has just ended.
            return True

    def hang(self) -> None:
        self.send_signal(signal.SIGSTOP)
        await_that("the node hangs", self.hangs)

    def hangs(self) -> bool:
        return state_of(self.pid) == "T"

    def stop(self) -> None:
        self.kill()
