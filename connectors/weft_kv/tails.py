"""Tails: KV that a hit needs only near its end, such as a recurrent state or the pages of a sliding window.

A tail is stored in further slots of a block's size, which are named after their block. Nodes and routers read the same rule from
the contract's layout.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Tail:
    """A kind of KV that is stored only with some blocks."""

    slots: range
    """Numbers of its slots, among those of all tails of a block."""
    span: int
    """A hit needs it for so many of its last blocks."""


def layout_of(tails: Sequence[Tail]) -> str:
    """Return the component of a layout that declares these tails."""
    return "tails" + "+".join(f"{len(tail.slots)}x{tail.span}" for tail in tails)


def slot_hash(block: bytes, slot: int) -> bytes:
    """Return the hash of one of the further slots of a block."""
    return hashlib.sha256(block + slot.to_bytes(4, "little")).digest()
