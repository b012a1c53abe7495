"""Checksums of the weights and adapters that a rank has loaded."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

import torch

from weft_kv import checksum
from weft_kv.fingerprint import of_text
from weft_kv.identity import HarmlessSettings, describe, digest

SCRATCH: Final = re.compile(r"workspace|(cos|sin)_cache|freqs_cis")
"""Names of tensors that kernels overwrite, or that are derived from settings and grow with the context."""

ADAPTER_HARMLESS: Final = HarmlessSettings({"where the files are": "path hf_config.base_model_name_or_path"})


class UnreadableError(Exception):
    """Some weights are not where weft can read them."""


def of_models(models: Iterable[torch.nn.Module]) -> str:
    """Return the checksum of this rank's part of some models."""
    return checksum.of_tensors(tensors_of(models))


def formerly_of_models(models: Iterable[torch.nn.Module]) -> str:
    """Return the checksum of release 48ee7d3d, which differs only if adapters are allowed."""
    return checksum.of_tensors(one for model in models for name, layer in model.named_modules() for one in _weights(name, layer))


def tensors_of(models: Iterable[torch.nn.Module]) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield the weights of some models. With adapters allowed, SGLang wraps layers, and the wrappers refer to their weights."""
    for model in models:
        for name, layer in model.named_modules():
            if not hasattr(layer, "base_layer"):
                yield from _weights(name.replace(".base_layer", ""), layer)


def of_adapter(adapter: torch.nn.Module) -> str:
    """Return the checksum of a ``LoRAAdapter``, which has its tensors in dictionaries, and pinned copies of them in others."""
    tensors = {
        f"{prefix}.{attribute}.{name}": tensor
        for prefix, layer in adapter.named_modules()
        for attribute, members in vars(layer).items()
        if isinstance(members, dict) and not attribute.startswith("pinned_")
        for name, tensor in members.items()
        if torch.is_tensor(tensor)
    }
    if not tensors:
        message = "found no tensors in the adapter"
        raise UnreadableError(message)
    settings = digest(describe(adapter.config, ADAPTER_HARMLESS))
    return of_text(f"{checksum.of_tensors(sorted(tensors.items()))} {adapter.scaling} {settings}")


def _weights(prefix: str, layer: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield a layer's parameters, the buffers that a checkpoint can have, and weights that a quantisation has moved."""
    tensors = dict([*layer.named_parameters(recurse=False), *layer.named_buffers(recurse=False)])
    for owner in (layer, getattr(layer, "quant_method", None)):
        for name, value in getattr(owner, "__dict__", {}).items():
            # Triton's kernels wrap their tensors.
            if "weight" in name and torch.is_tensor(tensor := getattr(getattr(value, "storage", None), "data", value)):
                tensors.setdefault(name, tensor)
    derived = {*layer._non_persistent_buffers_set, *getattr(layer, "_weight_checker_ignored_buffers", ())}  # noqa: SLF001
    for name, tensor in tensors.items():
        if name in derived or SCRATCH.search(name):
            continue
        if tensor.is_meta:
            message = f"{prefix}.{name} is offloaded"
            raise UnreadableError(message)
        yield f"{prefix}.{name}", tensor
