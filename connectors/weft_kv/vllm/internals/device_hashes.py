"""Changes vLLM's own hashes of a request, so that it misses pages of the engine's prefix cache. It must have no pages yet."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from vllm.v1.request import Request


def take_detours(request: Request, marks: Mapping[int, bytes]) -> None:
    """Mix a mark into the hashes at these positions, and so into all that follow. Earlier changes are undone."""
    hashes = request.block_hashes
    hashes.clear()
    request.update_block_hashes()
    for position in sorted(at for at in marks if at < len(hashes)):
        hashes[position:] = [_mixed(hashes[position], marks[position])]
        request.update_block_hashes()


def hide(request: Request, first: int) -> list[bytes]:
    """Have the next lookup end before this hash. Returns the hashes from it on, which have to be put back before a step."""
    hidden: list[bytes] = request.block_hashes[first:]
    request.block_hashes[first:] = [_mixed(one, b"hidden") for one in hidden]
    return hidden


def show(request: Request, hidden: list[bytes]) -> None:
    """Put such hashes back, so that vLLM caches the pages under their own."""
    request.block_hashes[len(request.block_hashes) - len(hidden) :] = hidden


def _mixed(name: bytes, mark: bytes) -> bytes:
    return hashlib.shake_128(name + mark).digest(len(name))
