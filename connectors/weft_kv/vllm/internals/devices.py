"""What a rank's device and kernels decide about the bytes of its KV cache. Read from vLLM 0.31 to 0.36."""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

import math
from typing import Any, Final

import torch
from vllm import envs
from vllm.platforms import current_platform
from vllm.v1.kv_cache_interface import AttentionSpec

from weft_kv.deviation import FOUR_BIT_ACTIVATIONS, Format, Nvfp4, ScaledLatent
from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.internals.layers import Layer

PLAIN_FP8: Final = frozenset({"fp8", "fp8_e4m3", "fp8_e5m2"})
"""Types of the cache that have one number in each byte, and no scales between them."""


def settings_of(worker: Any) -> dict[str, object]:
    """Return the attention backends that vLLM has selected, and for KV of less than 16 bits the kind of device.

    The same byte means half as much on MI300 as elsewhere, and B200 arranges the scales of NVFP4 in its own way.
    """
    config = worker.vllm_config
    backends = _backends(config)
    types = [getattr(spec, "dtype", torch.float32) for spec in versions.layer_specs(worker).values()]
    if config.cache_config.cache_dtype in {"auto", "float16", "bfloat16"} and all(one.itemsize > 1 for one in types):
        return {"attention_backends": backends}
    capability = current_platform.get_device_capability()
    kind = current_platform.device_name, capability and capability.as_version_str(), current_platform.fp8_dtype()
    return {"attention_backends": backends, "device": " ".join(str(part) for part in kind if part)}


def rounding_of(worker: Any) -> dict[str, object] | None:
    """Return what chooses the kernels of a batch-invariant engine; ``None`` for any other engine."""
    if not envs.VLLM_BATCH_INVARIANT:
        return None
    config = worker.vllm_config
    return {
        "device": current_platform.get_device_name(),
        "torch": torch.__version__,
        "optimization_level": config.optimization_level,
        "compilation": {name: getattr(config.compilation_config, name) for name in ("mode", "backend", "pass_config")},
        "custom_ops": sorted(config.compilation_config.custom_ops),
        "kernels": config.kernel_config,
        "attention": config.attention_config,
    }


def platform_name() -> str:
    """Return vLLM's name for this kind of device."""
    return str(current_platform.device_name)


def has_four_bits(config: Any) -> bool:
    """Whether an engine may round its activations to 4 bits."""
    described = f"{config.model_config.quantization} {getattr(config.quant_config, 'quant_format', '')}"
    return FOUR_BIT_ACTIVATIONS.search(described) is not None


def _backends(config: Any) -> set[str]:
    layers = config.compilation_config.static_forward_context.values()
    return {layer.get_attn_backend().get_name() for layer in layers if hasattr(layer, "get_attn_backend")}


def format_of(config: Any, name: str, spec: Any, view: torch.Tensor) -> Format:
    """Return what the bytes of a layer's pages are."""
    layer = config.compilation_config.static_forward_context.get(name)
    # The layers that single models define mix numbers and scales in ways of their own.
    is_common = layer is None or type(layer).__module__.startswith("vllm.model_executor.layers.")
    if view.dtype.is_floating_point or not is_common or not hasattr(spec, "kv_quant_mode") or spec.tokens_per_state != 1:
        return view.dtype
    if getattr(spec, "cache_dtype_str", None) == "fp8_ds_mla" and view.shape[-1] == ScaledLatent.TOKEN_BYTES:
        return ScaledLatent()
    if spec.kv_quant_mode.name == "NVFP4" and view[0].is_contiguous() and not versions.slot_order(spec):
        return Nvfp4(view[0].nbytes)
    return plain_format_of(config, spec)


def plain_format_of(config: Any, spec: Any) -> torch.dtype:
    """Return the type of a layer's numbers. vLLM declares those of 8 bits as integers."""
    declared = getattr(spec, "cache_dtype_str", None) or config.cache_config.cache_dtype
    has_only_numbers = spec.state_content_bytes is None and spec.tokens_per_state == 1
    if (
        spec.dtype.is_floating_point
        or spec.kv_quant_mode.name != "FP8_PER_TENSOR"
        or declared not in PLAIN_FP8
        or not has_only_numbers
    ):
        return spec.dtype
    if declared != "fp8_e5m2":
        return current_platform.fp8_dtype()
    return torch.float8_e5m2fnuz if current_platform.is_fp8_fnuz() else torch.float8_e5m2


def numbers_of(layer: Layer, spec: Any, kind: Format) -> tuple[int, int, object]:
    """Return start, end and type of the numbers that vLLM writes in a page: not its padding, nor the buffers beside a state."""
    if layer.heads is not None:
        return 0, layer.page_bytes, kind if spec.tokens_per_state == 1 else None
    # A convolution's inputs, and then the state itself.
    parts = list(zip(getattr(spec, "shapes", ()), getattr(spec, "dtypes", ()), strict=False))[:2]
    sizes = [math.prod(shape) * dtype.itemsize for shape, dtype in parts]
    return (sum(sizes[:-1]), sum(sizes), parts[-1][1]) if parts else (0, 0, None)


def regular_groups(core: Core, block_bytes: int) -> dict[int, tuple[int, torch.dtype]]:
    """Return the size and type of a page, for the groups whose layers are equal attention and fill a block of so many bytes."""
    found = {}
    for number, group in enumerate(core.scheduler.kv_cache_config.kv_cache_groups):
        specs = list(versions.specs(group).values())
        is_regular = len(set(specs)) == 1 and isinstance(specs[0], AttentionSpec)
        if is_regular and len(specs) * specs[0].unpadded_page_size_bytes == block_bytes:
            found[number] = specs[0].unpadded_page_size_bytes, plain_format_of(core.config, specs[0])
    return found
