"""Memory on a GPU in which blocks are gathered. It is reserved while the model is built, so that the engine counts it.

vLLM then gives all that is left to its KV cache: memory that is taken later would be missing in a step.
"""

from __future__ import annotations

from typing import Final

import torch

_RESERVED: Final[dict[torch.device, torch.Tensor]] = {}


def reserve(device: torch.device, size: int) -> None:
    """Reserve two buffers of ``size`` bytes, for loads and for saves, unless they are reserved already."""
    if device not in _RESERVED:
        # Whole words, so that both can be viewed as any type.
        _RESERVED[device] = torch.empty((2, -(-size // 8) * 8), dtype=torch.uint8, device=device)


def take(device: torch.device) -> torch.Tensor | None:
    """Take the two buffers of a device, as the rows of a matrix."""
    return _RESERVED.pop(device, None)
