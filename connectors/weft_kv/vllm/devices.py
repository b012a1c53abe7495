"""What a rank's device and kernels decide about the bytes of its KV cache. Read from vLLM 0.31 to 0.36."""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

from typing import Any, Final

import torch
from vllm.platforms import current_platform

from weft_kv.deviation import Format, Nvfp4, ScaledLatent
from weft_kv.vllm import versions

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
