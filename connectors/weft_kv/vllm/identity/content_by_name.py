"""Notices when one of vLLM's caches may be stale.

They know weights, adapters and media only by name. Once a name has stood for two contents, weft must not store what follows from
a hit in them.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import Final

NAMES_MAX: Final = 1 << 16
"""Adapters, and media, whose contents are remembered: more than an engine's caches hold."""


class ContentByName:
    """What names have stood for since one of vLLM's caches was last emptied."""

    def __init__(self) -> None:
        self.contents: OrderedDict[Hashable, Hashable] = OrderedDict()

    def record(self, name: Hashable, content: Hashable) -> bool:
        """Record that a name stands for a content. Returns whether it always has."""
        is_same = self.contents.pop(name, content) == content
        self.contents[name] = content if is_same else None
        if len(self.contents) > NAMES_MAX:
            self.contents.popitem(last=False)
        return is_same
