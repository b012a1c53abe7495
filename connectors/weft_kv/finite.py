"""Tells a client where the slots of a store have numbers, so that it stores none with NaN or infinity."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import torch

from weft_kv._native import NumberLayouts

KNOWN: Final = frozenset({"float32", "bfloat16", "float16", "float8_e4m3fn", "float8_e4m3fnuz", "float8_e5m2", "float8_e5m2fnuz"})
"""Types in which the client finds them."""


def layouts_of(slots: Iterable[Iterable[tuple[int, int, object]]]) -> NumberLayouts:
    """Describe slots that a store has in turn: by the first byte, the end and the format of each part."""
    layouts = []
    for parts in slots:
        runs: list[tuple[int, int, str]] = []
        for start, end, kind in parts:
            name = str(kind).removeprefix("torch.") if isinstance(kind, torch.dtype) else ""
            if runs and runs[-1][1:] == (start, name):
                runs[-1] = (runs[-1][0], end, name)
            elif name in KNOWN:
                runs.append((start, end, name))
        layouts.append(runs)
    return NumberLayouts(layouts)
