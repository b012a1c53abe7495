"""How far KV that an engine has computed is from what was stored under the same name, and how far it may be.

A deviation is 0 for equal numbers, and about 1.4 for unrelated ones. It does not depend on their order, which only the kernels
know. ``make measurements`` gives the honest deviations from which the tolerances are derived.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from typing import ClassVar, Final, TypeAlias

import torch

from weft_kv._native import deviations_of
from weft_kv.finite import KNOWN

TOLERANCE: Final = 0.25
"""For numbers of 16 bits or more."""

EIGHT_BIT_TOLERANCE: Final = 0.35
"""For KV of 8 bits, or quantised weights, with which activations may have 8 bits."""

FOUR_BIT_TOLERANCE: Final = 0.6
"""For KV or activations of 4 bits, and for formats of which only the signs are compared."""

FOUR_BIT_ACTIVATIONS: Final = re.compile(r"nvfp4|modelopt_(?:fp4|mixed)|w4a4|quark", re.IGNORECASE)
"""Matches the names and settings of quantisations that may have them."""

E2M1: Final = (0.0, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 6.0)
"""The magnitudes of FP4. Its fourth bit is the sign."""


@dataclass(frozen=True, slots=True)
class ScaledLatent:
    """vLLM's ``fp8_ds_mla``: a token has 512 numbers of 8 bits, a float32 scale for each 128 of them, and 64 of bfloat16."""

    TOKEN_BYTES: ClassVar = 656

    def decode(self, rows: torch.Tensor) -> torch.Tensor | None:
        """Return the numbers of each row; ``None`` if it has another format."""
        if rows.shape[1] % self.TOKEN_BYTES:
            return None
        tokens = rows.unflatten(1, (-1, self.TOKEN_BYTES))
        data, scales, rope = (part.contiguous() for part in tokens.split([512, 16, 128], -1))
        scaled = data.view(torch.float8_e4m3fn).float().unflatten(-1, (4, 128)) * scales.view(torch.float32)[..., None]
        return torch.cat([scaled.flatten(1), rope.view(torch.bfloat16).float().flatten(1)], 1)


@dataclass(frozen=True, slots=True)
class Nvfp4:
    """vLLM's ``nvfp4``: the keys of a page, and then its values, are numbers of 4 bits, and then a scale of 8 bits for each 16.

    Some kernels permute the scales, which a comparison need not undo.
    """

    page_bytes: int

    def decode(self, rows: torch.Tensor) -> torch.Tensor | None:
        """Return the numbers of each row; ``None`` if it has another format."""
        if self.page_bytes % 18 or rows.shape[1] % self.page_bytes:
            return None
        count = self.page_bytes // 18
        data, scales = rows.unflatten(1, (-1, 9 * count)).split([8 * count, count], -1)
        if (scales >> 7).any():
            return None
        table = torch.tensor([*E2M1, *(-number for number in E2M1)])
        numbers = table[torch.stack([data & 15, data >> 4], -1).long()].flatten(-2).unflatten(-1, (count, 16))
        return (numbers * scales.contiguous().view(torch.float8_e4m3fn).float()[..., None]).flatten(1)


Format: TypeAlias = torch.dtype | ScaledLatent | Nvfp4
"""What the bytes of a layer are. A type of integers stands for a format that weft does not know."""


def tolerance(kind: Format, *, quantised: bool, four_bits: bool = False) -> float:
    """Return the largest honest deviation. ``quantised``: whether the weights are. ``four_bits``: of the activations."""
    if four_bits or not (is_plain(kind) or isinstance(kind, ScaledLatent)):
        return FOUR_BIT_TOLERANCE
    return TOLERANCE if isinstance(kind, torch.dtype) and kind.itemsize > 1 and not quantised else EIGHT_BIT_TOLERANCE


def deviation(computed: torch.Tensor, stored: torch.Tensor, kind: Format) -> float:
    """Return the largest deviation of any row. Both are matrices of bytes; a row should be one layer of one block."""
    return max(deviations(computed, stored, kind), default=0.0)


def deviations(computed: torch.Tensor, stored: torch.Tensor, kind: Format) -> list[float]:
    """Return the deviation of each row."""
    if computed.equal(stored):
        return [0.0] * len(computed)
    if (name := str(kind).removeprefix("torch.")) in KNOWN:
        return deviations_of(computed.contiguous().numpy(), stored.contiguous().numpy(), name)
    return [_decoded_deviation(ours[None], theirs.clone()[None], kind) for ours, theirs in zip(computed, stored, strict=True)]


def _decoded_deviation(computed: torch.Tensor, stored: torch.Tensor, kind: Format) -> float:
    ours, theirs = _decode(computed, kind), _decode(stored, kind)
    if ours is None:
        # Packed formats mix numbers and scales, but the top bit of most bytes is a sign. Vectors at an angle of x differ in
        # x / pi of their signs.
        return math.pi * float(((computed ^ stored) >> 7).float().mean(1).max())
    return math.inf if theirs is None else deviation(ours.view(torch.uint8), theirs.view(torch.uint8), torch.float32)


def is_plain(kind: Format) -> bool:
    """Whether all bytes are floating-point numbers of one of torch's types."""
    return isinstance(kind, torch.dtype) and kind.is_floating_point


def _decode(rows: torch.Tensor, kind: Format) -> torch.Tensor | None:
    if isinstance(kind, torch.dtype):
        return rows.view(kind).float() if kind.is_floating_point else None
    return kind.decode(rows)
