"""A rank's KV cache on its device. A block has a page of each of its buffers, one after another."""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

from typing import Any

import torch

from weft_kv.sglang.unsupported import UnsupportedError


class DevicePool:
    """Describes itself like one of SGLang's host pools, from which weft derives its contracts."""

    def __init__(self, cache: Any) -> None:
        """Raises ``UnsupportedError`` for a kind of cache that may have further state."""
        self.page_size: int = cache.page_size
        self.dtype: torch.dtype = cache.dtype
        self.layout: str = getattr(cache, "kv_cache_layout", "nhd")
        self.is_latent = type(cache).__name__ == "MLATokenToKVPool"
        is_plain = type(cache).__name__ == "MHATokenToKVPool" and cache.k_scale_buffer is None
        if not (self.is_latent or is_plain) or self.layout not in {"nhd", "hnd"}:
            message = f"--weft cannot copy this model's {type(cache).__name__}: use weft as SGLang's storage backend instead"
            raise UnsupportedError(message)
        buffers = cache.kv_buffer if self.is_latent else [*cache.k_buffer, *cache.v_buffer]
        rows = 1 if self.layout == "hnd" else self.page_size
        self.buffers: list[torch.Tensor] = [
            one[: len(one) // rows * rows].view(torch.uint8).view(len(one) // rows, -1) for one in buffers
        ]
        """The bytes of each, with a row for each page."""
        self.page_bytes = sum(one.shape[1] for one in self.buffers)

    def get_page_buffer_meta(self, indices: torch.Tensor) -> tuple[list[int], list[int]]:
        """Return the address and the size of each piece of some pages."""
        pieces = [one[page] for page in self.pages_of(indices) for one in self.buffers]
        return [piece.data_ptr() for piece in pieces], [len(piece) for piece in pieces]

    def pages_of(self, indices: torch.Tensor) -> list[int]:
        """Return the numbers of the pages that have the tokens at these indices."""
        return [first // self.page_size for first in indices[:: self.page_size].tolist()]

    def read(self, pages: list[int]) -> list[torch.Tensor]:
        """Copy these rows of each buffer to the host."""
        numbers = torch.tensor(pages, device=self.buffers[0].device)
        return [one.index_select(0, numbers).cpu() for one in self.buffers]
