"""The engine's device as torch knows it: where its work is queued, and how to wait for it. On a CPU, nothing is queued."""

from __future__ import annotations

import ctypes
import re
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import torch

OPENMP = re.compile(r"/lib(gomp|iomp5|omp)[-.][^/]*$")


class Streams:
    """The streams of a device. Each copying thread has its own, in ``context``."""

    def __init__(self, device: torch.device) -> None:
        self.device = device
        self.on_gpu = device.type == "cuda"

    @property
    def number(self) -> int:
        """Number of the CUDA device."""
        return int(torch.cuda.current_device() if self.device.index is None else self.device.index)

    def host_memory(self, *shape: int) -> torch.Tensor:
        """Return bytes of host memory that the device reads and writes directly."""
        return torch.empty(shape, dtype=torch.uint8, pin_memory=self.on_gpu)

    def context(self) -> AbstractContextManager[Any]:
        """Context for a copying thread: on a GPU a stream of its own, on a CPU a single core."""
        if self.on_gpu:
            stream: AbstractContextManager[Any] = torch.cuda.stream(torch.cuda.Stream(self.device))
            return stream
        _stay_on_one_core()
        return nullcontext()

    def ready(self) -> torch.cuda.Event | None:
        """Return an event after all work that this thread has queued; ``None`` on a CPU, where that is done."""
        if not self.on_gpu:
            return None
        event = torch.cuda.Event(blocking=True)
        event.record(torch.cuda.current_stream(self.device))
        return event

    def wait_for(self, event: torch.cuda.Event | None) -> None:
        """Have the work that this thread queues from now on wait for an event."""
        if event is not None:
            torch.cuda.current_stream(self.device).wait_event(event)

    def settle(self) -> None:
        """Wait for all work that this thread has queued. It sleeps: to wait for the stream would keep a core busy."""
        if (event := self.ready()) is not None:
            event.synchronize()


def handle_of(event: torch.cuda.Event | None) -> int:
    """Return the driver's number of an event, as ``GpuCopier`` takes it."""
    return 0 if event is None else int(event.cuda_event)


def _stay_on_one_core() -> None:
    """Have torch run the operations of this thread without further threads.

    Else torch starts as many OpenMP threads for it as there are cores. They would spin on the cores that the engine's own threads
    are bound to, and delay these at every barrier.
    """
    torch.get_num_threads()  # Has torch apply its default for a new thread now, not after the call below.
    maps = Path("/proc/self/maps").read_text(encoding="utf-8", errors="replace")
    for library in {line.split()[-1] for line in maps.splitlines() if OPENMP.search(line)}:
        # OpenMP keeps this setting for each thread.
        ctypes.CDLL(library).omp_set_num_threads(1)
