"""Tells experts that a load balancer (EPLB) has moved between ranks from experts that have changed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import torch

from weft_kv import checksum

Tensors = Iterable[tuple[str, torch.Tensor]]
Experts = Mapping[str, Sequence[torch.Tensor]]
"""For each layer, the tensors that the balancer moves. Their first dimension is the expert."""


class MovableExperts:
    """The weights with which a rank has started."""

    def __init__(self, tensors: Tensors, experts: Experts, whole: str) -> None:
        """``whole``: the checksum of all of them."""
        self.whole = whole
        self._others = _of_others(tensors, experts)
        self.own = sorted(_of_each(experts))
        """The checksum of each expert, for the other ranks."""

    def are_only_moved(self, tensors: Tensors, experts: Experts, of_all_ranks: Callable[[], Iterable[str]]) -> bool:
        """Whether the rank has the same other weights as at its start, and only experts that some rank has started with."""
        return _of_others(tensors, experts) == self._others and _of_each(experts) <= set(of_all_ranks())


def _of_others(tensors: Tensors, experts: Experts) -> str:
    moved = {tensor.data_ptr() for layer in experts.values() for tensor in layer}
    return checksum.of_tensors((name, tensor) for name, tensor in tensors if not _is_among(tensor, moved))


def _is_among(tensor: torch.Tensor, addresses: set[int]) -> bool:
    return not hasattr(tensor, "__tensor_flatten__") and tensor.data_ptr() in addresses


def _of_each(experts: Experts) -> set[str]:
    return {
        checksum.of_tensors((name, part) for part in expert)
        for name, layer in experts.items()
        for expert in zip(*layer, strict=True)
    }
