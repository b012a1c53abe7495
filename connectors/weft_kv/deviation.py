"""How far KV that an engine has computed is from what was stored under the same name, and how far it may be.

A deviation is 0 for equal numbers, and about 1.4 for unrelated ones. It does not depend on their order, which only the kernels
know. ``tests/models/tolerance.py`` measures the honest deviations from which the tolerances are derived.
"""

from __future__ import annotations

import math
from typing import Final

import torch

TOLERANCE: Final = 0.25
"""For numbers of 16 bits or more: five times the largest honest deviation that was measured."""

QUANTISED_TOLERANCE: Final = 0.6
"""For quantised weights or KV, where the smallest difference can round a number to the next of few values.

It is the middle, by ratio, between ``TOLERANCE`` and unrelated numbers.
"""


def tolerance(dtype: torch.dtype, *, quantised: bool) -> float:
    """Return the largest honest deviation of KV that is stored as ``dtype``. ``quantised``: whether the weights are."""
    return QUANTISED_TOLERANCE if quantised or not _is_plain(dtype) else TOLERANCE


def deviation(computed: torch.Tensor, stored: torch.Tensor, dtype: torch.dtype) -> float:
    """Return the largest deviation of any row. Both are matrices of bytes; a row should be one layer of one block."""
    if not _is_plain(dtype):
        # Packed formats mix numbers and scales, but the top bit of most bytes is a sign. Vectors at an angle of x differ in
        # x / pi of their signs.
        return math.pi * float(((computed ^ stored) >> 7).float().mean(1).max())
    ours, theirs = (side.view(dtype).float().nan_to_num(0, 0, 0) for side in (computed, stored))
    magnitude = (ours.abs().sum(1) + theirs.abs().sum(1)) / 2
    return float(((ours - theirs).abs().sum(1) / magnitude).nan_to_num(0).max())


def _is_plain(dtype: torch.dtype) -> bool:
    return bool(dtype.is_floating_point and dtype.itemsize > 1)
