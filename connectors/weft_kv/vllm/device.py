"""Copies directly between the engine's KV cache on a GPU and the node's memory, without any buffer.

This needs blocks that are contiguous in each layer, in logical order, and pieces that are large enough. Other caches are copied
through rows on the device (``pages``).
"""

from __future__ import annotations

import logging
from itertools import pairwise
from typing import TYPE_CHECKING

from weft_kv._native import GpuCopier
from weft_kv.vllm.streams import handle_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    import torch

    from weft_kv._native import Client, Lookup, Stored
    from weft_kv.vllm.orders import Transfer
    from weft_kv.vllm.streams import Streams

logger = logging.getLogger("vllm.weft")

PIECE_BYTES_MIN = 28 << 10
"""Smallest pieces that are copied directly. Loads of smaller ones reach an eighth of the link's speed (H100, vllm#42212)."""

TURN_BYTES = 256 << 20
"""Bytes of a load that are copied before other loads have their turn: 5 ms on the fastest links."""


class DeviceCopies:
    """Copies for one worker's cache."""

    def __init__(self, copier: GpuCopier, ratio: int, block_bytes: int) -> None:
        self._copier = copier
        self._ratio = ratio
        """Pages in a block."""
        self._turn = max(1, TURN_BYTES // block_bytes)
        """Blocks that are loaded at a time."""

    @classmethod
    def of(cls, layers: list[torch.Tensor], ratio: int, streams: Streams) -> DeviceCopies | None:
        """Return copies for a cache of these layers, whose first dimension is the block; ``None`` if rows are better."""
        strides = {layer.stride(0) * layer.element_size() for layer in layers}
        if not streams.on_gpu:
            return None
        if len(strides) != 1 or not all(layer[0].is_contiguous() for layer in layers):
            logger.info("weft: copying through a buffer on the GPU, since blocks are not contiguous in this engine's KV cache")
            return None
        page_bytes = layers[0][0].nbytes
        if (piece := piece_bytes([layer.data_ptr() for layer in layers], page_bytes, ratio)) < PIECE_BYTES_MIN:
            logger.info(
                "weft: copying through a buffer on the GPU, since blocks are in pieces of %d bytes: see --block-size", piece
            )
            return None
        try:
            copier = GpuCopier(
                streams.number,
                [layer.data_ptr() for layer in layers],
                blocks=layers[0].shape[0],
                block_bytes=page_bytes,
                stride_bytes=strides.pop(),
                ratio=ratio,
            )
        except RuntimeError as error:
            logger.warning("weft: cannot copy directly between this engine's KV cache and the node: %s", error)
            return None
        return cls(copier, ratio, len(layers) * ratio * page_bytes)

    def load(self, lookup: Lookup, transfer: Transfer, ready: torch.cuda.Event | None) -> Iterator[int]:
        """Load a lookup into a transfer's pages, after ``ready``, a turn at a time; yields the number of blocks in each."""
        (table,) = transfer.tables.values()
        for first in range(0, len(transfer.hashes), self._turn):
            turn = table[first * self._ratio : (first + self._turn) * self._ratio]
            skip = turn.count(0)
            pages = skip + self._copier.load(lookup, turn[skip:], skip=skip, after=handle_of(ready), first=first)
            yield pages // self._ratio
            if pages < len(turn):
                return

    def store(self, client: Client, hashes: list[bytes], transfer: Transfer, ready: torch.cuda.Event | None) -> Iterator[Stored]:
        """Store a transfer's blocks under these hashes, after ``ready``."""
        (table,) = transfer.tables.values()
        yield self._copier.store(client, hashes, table, after=handle_of(ready))


def piece_bytes(layers: list[int], page_bytes: int, ratio: int) -> int:
    """Return the bytes of a weft block that are side by side in a cache whose layers begin at these addresses."""
    together = ratio == 1 and all(b - a == page_bytes for a, b in pairwise(layers))
    return len(layers) * page_bytes if together else page_bytes
