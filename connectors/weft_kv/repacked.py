"""Takes the checksum of weights which a kernel of vLLM takes out of the model.

Some kernels repack a layer's weights into memory of their own, and leave an empty parameter: those for CPUs, and some for
quantised experts. A connector is created too late to see such weights.
"""

from __future__ import annotations

import functools
import logging
import weakref
from collections.abc import Callable
from typing import Any, Final

import torch

from weft_kv import checksum
from weft_kv.errors import logged

logger = logging.getLogger("vllm.weft")

CHECKSUMS: Final[weakref.WeakKeyDictionary[torch.nn.Module, dict[str, str]]] = weakref.WeakKeyDictionary()
"""For each layer whose repacking was observed, the checksums of the matrices that left it."""


def observing(repack: Callable[..., object]) -> Callable[..., object]:
    """Wrap the method that repacks a layer. If observing fails for one, it is missing in ``CHECKSUMS``."""

    @functools.wraps(repack)
    def observed(self: object, *args: Any, **kwargs: Any) -> object:  # noqa: ANN401 - as vLLM calls it
        layer = next((one for one in (*args, *kwargs.values()) if isinstance(one, torch.nn.Module)), None)
        before = None
        with logged(logger, "cannot read a layer before it is repacked"):
            earlier = CHECKSUMS.pop(layer, {})
            before = _matrices(layer)
        result = repack(self, *args, **kwargs)
        if before is not None:
            with logged(logger, "cannot take the checksum of a repacked layer"):
                gone = before.keys() - _matrices(layer).keys()
                CHECKSUMS[layer] = earlier | {name: checksum.of_tensors([(name, before[name])]) for name in gone}
        return result

    return observed


def _matrices(layer: torch.nn.Module) -> dict[str, torch.Tensor]:
    return {name: one.data for name, one in layer.named_parameters(recurse=False) if one.dim() > 1 and one.numel()}
