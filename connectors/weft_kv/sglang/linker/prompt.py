"""What the first rank knows of a request, from its first turn in the queue until it ends or is retracted."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from weft_kv._native import Lookup
from weft_kv.sglang.linker.orders import Scope


@dataclass(slots=True, eq=False)
class Prompt:
    """Its pages, which grow with its response."""

    scope: Scope
    names: list[str] = field(default_factory=list)
    blocks: list[bytes] = field(default_factory=list)
    """Weft's hashes for these."""
    lookup: Lookup | None = None
    looked_up_from: int = 0
    """The page with which that begins."""
    matched: int = 0
    """Leading pages that exist, with or without their tails."""
    has_gap: bool = False
    """Whether the node has lost pages that the device has. No other engine would get past them."""
    is_backed: bool = False
    """Whether its pages are backed as they enter the tree."""
    checked: range | None = None
    """Pages of its hit that it computes to verify them, once that is decided."""
    loaded: range = range(0)
    tiers: Counter[str] = field(default_factory=Counter)
    """Of the loaded tokens."""
    load_seconds: float = 0.0
    inserted: int = 0
    """Leading pages that it has put into the tree."""
