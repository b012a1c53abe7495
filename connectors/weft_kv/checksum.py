"""A checksum of every byte of loaded tensors, computed on the device that has them.

Host memory has the checksum of weft's blocks. On a GPU, each row of 32-bit words is multiplied by fixed random keys of 64 bits
and summed: a change of a row goes unnoticed with a probability of at most 2^-32, and integer sums are the same on all GPUs.
Both guard against accidents, not against someone who crafts weights.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final

import torch

ROW_WORDS: Final = 1 << 14
"""Words that make one sum."""

ROW_BYTES: Final = 4 * ROW_WORDS

GPU_ROWS: Final = 64
"""Rows that a GPU sums at a time. Their products take 8 MiB of its memory, which the engine has nearly filled."""


def of_tensors(tensors: Iterable[tuple[str, torch.Tensor]]) -> str:
    """Return a checksum of the names, types, shapes and contents of tensors, as 32 hexadecimal digits."""
    digest = hashlib.sha256()
    for name, tensor in tensors:
        digest.update(f"{name} {tensor.dtype} {tuple(tensor.shape)} {tensor.stride()}".encode())
        for run in _runs(tensor):
            digest.update(_on_host(run) if run.is_cpu else _on_device(run))
    return digest.hexdigest()[:32]


def _runs(tensor: torch.Tensor) -> Iterator[torch.Tensor]:
    """Yield the bytes of a tensor in the order of its memory, without a copy of the whole."""
    if hasattr(tensor, "__tensor_flatten__"):
        # A quantised tensor that wraps others.
        for name in tensor.__tensor_flatten__()[0]:
            yield from _runs(getattr(tensor, name))
        return
    if tensor.is_meta or not tensor.numel():
        return
    ordered = tensor.data.permute(sorted(range(tensor.dim()), key=tensor.stride, reverse=True))
    if ordered.is_contiguous() or ordered.nbytes <= GPU_ROWS * ROW_BYTES:
        yield ordered.contiguous().as_strided((ordered.numel(),), (1,)).view(torch.uint8)
        return
    for half in ordered.squeeze().chunk(2):
        yield from _runs(half)


def _on_host(run: torch.Tensor) -> bytes:
    from weft_kv._native import checksum_of  # noqa: PLC0415 - engines have to start without it

    return checksum_of(run.numpy()).encode()


def _on_device(run: torch.Tensor) -> bytes:
    sums = []
    for part in run.split(GPU_ROWS * ROW_BYTES):
        is_aligned = len(part) % ROW_BYTES == 0 and part.storage_offset() % 4 == 0
        whole = part if is_aligned else torch.cat([part, part.new_zeros(-len(part) % ROW_BYTES)])
        sums.append(whole.view(torch.int32).view(-1, ROW_WORDS).long().mul_(_keys(run.device)).sum(1))
    return bytes(torch.cat(sums).cpu().numpy())


@cache
def _keys(device: torch.device) -> torch.Tensor:
    random = bytearray(hashlib.shake_128(b"weft tensor checksum 1").digest(8 * ROW_WORDS))
    return torch.frombuffer(random, dtype=torch.int64).to(device)
