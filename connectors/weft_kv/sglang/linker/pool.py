"""The buffers of a rank's device that SGLang addresses by the same indices. A page has a row of each, one after another."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import torch

from weft_kv.sglang.unsupported import UnsupportedError


class Buffer(NamedTuple):
    """Such as the keys of one layer."""

    rows: torch.Tensor
    """Its bytes, with a row for each page."""
    dtype: torch.dtype
    """Of its numbers. A type of integers stands for a packed format."""


def buffer_of(tensor: torch.Tensor, rows_each: int = 1, dtype: torch.dtype | None = None) -> Buffer:
    """Describe a tensor in which a page has so many rows."""
    pages = len(tensor) // rows_each
    if not tensor[:rows_each].is_contiguous():
        message = f"--weft cannot copy pages that are scattered, with strides of {tensor.stride()}"
        raise UnsupportedError(message)
    return Buffer(tensor[: pages * rows_each].view(pages, -1).view(torch.uint8), dtype or tensor.dtype)


class DevicePool:
    """Describes itself like one of SGLang's host pools, from which weft derives its contracts."""

    def __init__(self, buffers: Sequence[Buffer], page_size: int, layout: str) -> None:
        """``page_size``: indices of a page. ``layout``: how the bytes of a row are ordered."""
        self.buffers = buffers
        self.page_size = page_size
        self.layout = layout
        self.dtype = min((one.dtype for one in buffers), key=lambda dtype: dtype.itemsize)
        self.page_bytes = sum(one.rows.shape[1] for one in buffers)

    def get_page_buffer_meta(self, indices: torch.Tensor) -> tuple[list[int], list[int]]:
        """Return the address and the size of each piece of some pages."""
        pieces = [one.rows[page] for page in self.pages_of(indices) for one in self.buffers]
        return [piece.data_ptr() for piece in pieces], [len(piece) for piece in pieces]

    def pages_of(self, indices: torch.Tensor) -> list[int]:
        """Return the numbers of the pages that have these indices."""
        return [first // self.page_size for first in indices[:: self.page_size].tolist()]

    def read(self, pages: list[int]) -> list[torch.Tensor]:
        """Copy these rows of each buffer to the host."""
        numbers = torch.tensor(pages, device=self.buffers[0].rows.device)
        return [one.rows.index_select(0, numbers).cpu() for one in self.buffers]
