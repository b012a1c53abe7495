"""Whole blocks on the engine's device, each a row of bytes, which is copied from and to the node's memory in one piece.

The engine's own blocks are scattered over its KV cache. To copy each piece to or from the host would be many times slower than
the link: a device gathers and scatters them at the speed of its memory (``pages``).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import torch

from weft_kv._native import GpuCopier
from weft_kv.vllm.worker.streams import handle_of

if TYPE_CHECKING:
    from weft_kv._native import Client, Lookup, Stored
    from weft_kv.settings import Settings
    from weft_kv.vllm.worker.streams import Streams

logger = logging.getLogger("vllm.weft")


class Rows:
    """Rows that are copied by torch: through a buffer in host memory if the engine is not on a CPU."""

    def __init__(self, streams: Streams, memory: torch.Tensor | None, count: int, row_bytes: int) -> None:
        self._streams = streams
        self._host = streams.host_memory(count, row_bytes)
        self.bytes: torch.Tensor = self._host if memory is None else memory
        """The rows."""

    def load(self, lookup: Lookup, first: int, count: int) -> int:
        """Fill leading rows with ``count`` blocks of a lookup, from number ``first`` on. Returns how many were loaded."""
        loaded = lookup.copy_into(self._host[:count].numpy(), first, count)
        if self.bytes is not self._host:
            self.bytes[:loaded].copy_(self._host[:loaded], non_blocking=True)
        return loaded

    def store(self, client: Client, hashes: list[bytes]) -> Stored:
        """Store leading rows, which this thread has filled, as these blocks."""
        if self.bytes is not self._host:
            # Both sides are contiguous, and the host's is pinned: else torch would copy through memory of its own, and might
            # return before that is filled.
            self._host[: len(hashes)].copy_(self.bytes[: len(hashes)], non_blocking=True)
        self._streams.settle()
        return client.store(hashes, self._host[: len(hashes)].numpy())


class DeviceRows:
    """Rows that are copied directly between a GPU and the node's memory."""

    def __init__(self, streams: Streams, memory: torch.Tensor, pinned_bytes: int) -> None:
        self._streams = streams
        self.bytes: torch.Tensor = memory
        """The rows."""
        count, row_bytes = memory.shape
        address = self.bytes.data_ptr()
        self._copier = GpuCopier(
            streams.number,
            [address],
            blocks=count,
            block_bytes=row_bytes,
            stride_bytes=row_bytes,
            ratio=1,
            pinned_bytes=pinned_bytes,
        )

    def load(self, lookup: Lookup, first: int, count: int) -> int:
        """As ``Rows.load``."""
        return self._copier.load(lookup, list(range(count)), skip=0, after=0, first=first)

    def store(self, client: Client, hashes: list[bytes]) -> Stored:
        """As ``Rows.store``."""
        filled = self._streams.ready()
        return self._copier.store(client, hashes, list(range(len(hashes))), after=handle_of(filled))


def rows(streams: Streams, staging: torch.Tensor | None, count: int, row_bytes: int, settings: Settings) -> Rows | DeviceRows:
    """Return rows in the GPU's reserved memory, which are copied directly if that is wanted and possible."""
    if staging is None or len(staging) < count * row_bytes:
        if streams.on_gpu:
            remedy = "add 'weft' to VLLM_PLUGINS" if staging is None else f"set staging_bytes to {row_bytes} or more"
            logger.warning("weft: copying layer by layer, which is slow, since it has no buffer on the GPU: %s", remedy)
        return Rows(streams, None, count, row_bytes)
    memory = staging[: count * row_bytes].view(count, row_bytes)
    if settings.device_copies:
        try:
            return DeviceRows(streams, memory, settings.pinned_bytes)
        except RuntimeError as error:
            logger.warning("weft: torch copies this engine's KV cache between GPU and host: %s", error)
    return Rows(streams, memory, count, row_bytes)
