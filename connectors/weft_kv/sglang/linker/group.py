"""The ranks of an engine's cache. Their trees have to stay alike, so each takes part in every call, even if weft is off."""

from __future__ import annotations

import pickle
from typing import TypeVar

import torch
from torch import distributed

Value = TypeVar("Value")


class Group:
    """One rank's view. Only its scheduler's thread uses this."""

    def __init__(self, processes: distributed.ProcessGroup) -> None:
        self._processes = processes
        self.rank: int = distributed.get_rank(processes)
        self.size: int = distributed.get_world_size(processes)

    def share(self, value: Value | None) -> Value | None:
        """Return the first rank's value. ``None``, the result of most steps, takes one small message."""
        if self.size == 1:
            return value
        data = b"" if value is None else pickle.dumps(value)
        size = int(self._broadcast(torch.tensor(len(data), device="cpu")))
        if not size:
            return None
        received = self._broadcast(torch.frombuffer(bytearray(data or size), dtype=torch.uint8))
        shared: Value = pickle.loads(received.numpy().tobytes())  # noqa: S301 - from a rank of this engine, like its requests
        return shared

    def all(self, *, is_done: bool) -> bool:
        """Wait for all ranks, and return whether each has succeeded."""
        if self.size == 1:
            return is_done
        result = torch.tensor(int(is_done), device="cpu")
        distributed.all_reduce(result, distributed.ReduceOp.MIN, self._processes)
        return bool(result)

    def _broadcast(self, tensor: torch.Tensor) -> torch.Tensor:
        distributed.broadcast(tensor, group=self._processes, group_src=0)
        return tensor
