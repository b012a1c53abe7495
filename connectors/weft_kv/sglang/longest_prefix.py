"""The longest prefix for which every pool has the pages it needs.

A model with several kinds of layers has a pool for each. Full attention needs every page of a prefix. Other layers need only the
last pages before its end: those of a sliding window, or the one with a recurrent state. These may be missing at one end and
present at an earlier one, so a shorter prefix can be usable where a longer is not.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from weft_kv.sglang.pages import Pages, Sources


def find_end(windows: Mapping[Pages, int], keys: list[str], sources: Sources, until: float, end: int) -> int:
    """The last position, at most ``end``, before which each pool has its whole window; 0 if none is found in time."""
    while end and time.monotonic() < until:
        gap = end
        for pages, width in windows.items():
            first = max(0, end - width)
            gap = min(gap, first + pages.find(keys[first:end], sources))
        if gap == end:
            return end
        # Every window that contains the missing page is incomplete: go on before it.
        end = gap
    return 0
