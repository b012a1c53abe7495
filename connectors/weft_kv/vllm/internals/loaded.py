"""What a rank has loaded: variables, layers, weights and adapters. These functions run in the ranks (``Core.on_ranks``)."""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

import weakref
from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Any, Final

import torch
from vllm import envs

from weft_kv import checksum, repacked
from weft_kv.experts import MovableExperts
from weft_kv.fingerprint import of_text
from weft_kv.vllm.internals.core import UnsupportedError

EXCHANGE_WAIT: Final = timedelta(seconds=60)
"""Longest wait for the checksums of other data-parallel ranks, which start at the same time."""

_ADAPTERS: Final[weakref.WeakKeyDictionary[Any, str]] = weakref.WeakKeyDictionary()
"""Checksums of loaded adapters. One that is loaded again is another object."""

_STARTED: Final[weakref.WeakKeyDictionary[Any, MovableExperts]] = weakref.WeakKeyDictionary()
"""For a model whose experts are balanced."""


def variables() -> dict[str, object]:
    """Return the values of vLLM's environment variables, but for those that it knows to be harmless to compiled code."""
    return {name: value for name, value in envs.compile_factors().items() if name.startswith("VLLM_")}


def runs_remote_code(worker: Any) -> bool:
    """Whether the model has layers whose code came with its weights."""
    return any(type(layer).__module__.startswith("transformers_modules") for layer in worker.get_model().modules())


def draft_layers(worker: Any) -> set[str]:
    """Return the names of the layers that belong to a draft model."""
    if worker.vllm_config.speculative_config is None:
        return set()
    target = set(worker.get_model().modules())
    return {name for name, layer in worker.vllm_config.compilation_config.static_forward_context.items() if layer not in target}


def weights_checksum(worker: Any) -> str:
    """Return the checksum of this rank's part of the model, and of its draft model. Moved experts do not change it."""
    # With adapters allowed, vLLM wraps layers.
    layers = [(name.replace(".base_layer", ""), layer) for name, layer in _layers(worker)]
    if not worker.vllm_config.parallel_config.enable_eplb:
        return _checksum(layers)
    experts = {name: list(layer.get_expert_weights()) for name, layer in layers if hasattr(layer, "get_expert_weights")}
    if (started := _STARTED.get(worker.get_model())) is None:
        started = _STARTED[worker.get_model()] = MovableExperts(_weights(layers), experts, _checksum(layers))
        if torch.distributed.is_initialized():
            _store().set(f"weft/experts/{torch.distributed.get_rank()}", " ".join(started.own))
        return started.whole
    is_unchanged = started.are_only_moved(_weights(layers), experts, lambda: started.own + _experts_of_all_ranks())
    return started.whole if is_unchanged else _checksum(layers)


def former_weights_checksum(worker: Any) -> str:
    """Return the checksum of release 48ee7d3d, which differs only if adapters are allowed."""
    return _checksum(_layers(worker))


def _layers(worker: Any) -> list[tuple[str, torch.nn.Module]]:
    draft = worker.get_draft_model() if worker.vllm_config.speculative_config is not None else None
    models = [worker.get_model(), *([] if draft is None else [draft])]
    return [(name, layer) for model in models for name, layer in model.named_modules()]


def _checksum(layers: list[tuple[str, torch.nn.Module]]) -> str:
    for name, layer in layers:
        if _may_hide_weights(layer) and layer not in repacked.CHECKSUMS:
            message = f"a kernel has taken the weights of {name}, unseen by weft's plugin: add 'weft' to VLLM_PLUGINS"
            raise UnsupportedError(message)
    taken = [(name, sorted(sums.items())) for name, layer in layers if (sums := repacked.CHECKSUMS.get(layer))]
    return of_text(f"{checksum.of_tensors(_weights(layers))} {taken}")


def _experts_of_all_ranks() -> list[str]:
    keys = [
        f"weft/experts/{rank}" for rank in range(torch.distributed.get_world_size() if torch.distributed.is_initialized() else 0)
    ]
    return [expert for key in keys if _store().check([key]) for expert in _store().get(key).decode().split()]


def _store() -> Any:
    return torch.distributed.distributed_c10d._get_default_store()  # noqa: SLF001 - it has no public name


def exchange_checksums(worker: Any, own: str, topic: str) -> str:
    """Return a checksum over all engines that have the experts of one model. ``own``: that of this engine.

    A collective operation would hang if weft is off in one of them, so they meet in torch's store.
    """
    parallel = worker.vllm_config.parallel_config
    store = _store()
    keys = [f"weft/{topic}/{engine}" for engine in range(parallel.data_parallel_size)]
    store.set(keys[parallel.data_parallel_rank], own)
    store.wait(keys, EXCHANGE_WAIT)
    return of_text(repr([store.get(key) for key in keys]))


def adapter_checksums(worker: Any, wanted: list[Any]) -> dict[int, str]:
    """Load the adapters of these ``LoRARequest``s, as a step would. Returns the checksums of all that are loaded, by ID."""
    with torch.inference_mode():
        for request in wanted:
            worker.add_lora(request)
    loaded = worker.model_runner.lora_manager._adapter_manager.list_adapters()  # noqa: SLF001 - it has no public name
    for adapter in loaded.values():
        if adapter not in _ADAPTERS:
            members = list(_leaves("", {name: value for name, value in vars(adapter).items() if name != "id"}))
            tensors = checksum.of_tensors((name, value) for name, value in members if torch.is_tensor(value))
            _ADAPTERS[adapter] = of_text(f"{tensors} {[(name, value) for name, value in members if not torch.is_tensor(value)]}")
    return {number: _ADAPTERS[adapter] for number, adapter in loaded.items()}


def _may_hide_weights(layer: torch.nn.Module) -> bool:
    """Whether this is a linear layer, or one of experts, without a matrix among its parameters."""
    is_linear = "quant_method" in vars(layer) and any(hasattr(layer, name) for name in ("weight", "w13_weight"))
    return is_linear and not any(one.dim() > 1 and one.numel() for _, one in _weights(list(layer.named_modules())))


def _weights(layers: list[tuple[str, torch.nn.Module]]) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield parameters, and the buffers that a checkpoint can have, such as the scales of KV."""
    for prefix, layer in layers:
        derived = layer._non_persistent_buffers_set  # noqa: SLF001 - it has no public name
        for name, tensor in (*layer.named_parameters(recurse=False), *layer.named_buffers(recurse=False)):
            if name not in derived:
                # vLLM's `SharedWeightParameter` has its data in partitions.
                for index, part in getattr(tensor, "partitions", {"": tensor}).items():
                    yield f"{prefix}.{name}{index}", part


def _leaves(name: str, value: object) -> Iterator[tuple[str, Any]]:
    if isinstance(value, list | tuple):
        value = dict(enumerate(value))
    elif hasattr(value, "__dict__") and not torch.is_tensor(value):
        value = vars(value)
    if not isinstance(value, Mapping):
        yield name, value
        return
    for key in sorted(value):
        yield from _leaves(f"{name}.{key}", value[key])
