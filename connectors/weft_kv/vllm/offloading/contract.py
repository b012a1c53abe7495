"""Derives the contract of an engine with the tier, or says why weft cannot serve it."""

from __future__ import annotations

from pathlib import Path

from vllm.v1.kv_offload.config import OffloadingConfig

from weft_kv import fingerprint, kernels
from weft_kv._native import Contract
from weft_kv.settings import Settings
from weft_kv.vllm.internals.core import Core, UnsupportedError
from weft_kv.vllm.internals.layers import host_of
from weft_kv.vllm.internals.objects import Worker
from weft_kv.vllm.names import served_names


def derive(core: Core, config: OffloadingConfig, row_bytes: int, settings: Settings) -> Contract:
    """Return a contract that says how the bytes of a chunk are arranged. Raises ``UnsupportedError``."""
    parallel, cache = config.parallel, config.cache
    if core.on_ranks(_host, settings) != [host_of(core.config, settings)] * parallel.world_size:
        message = (
            "a tier does not support an engine on several hosts, since it can only access the memory of one: use WeftConnector"
        )
        raise UnsupportedError(message)
    group = max(group.tokens_per_block for group in config.groups)
    layout = [
        "vllm-tier-1",
        config.model.dtype,
        f"{config.kv_cache_layout}",
        f"H{cache.tokens_per_hash}x{cache.blocks_per_chunk}",
        "G" + "+".join(f"{group.tokens_per_block}x{len(group.layer_names)}" for group in config.groups),
        f"tp{parallel.tp_size}pp{parallel.pp_size}pcp{parallel.pcp_size}dcp{parallel.dcp_size}",
        "canonical" if config.canonical_layout else "replicated" if config.replicated_layout else "direct",
        kernels.of_this_machine(),
    ]
    name = config.model.name
    return Contract(
        model=settings.model or Path(name).name,
        revision=settings.revision or _revision(name),
        layout=":".join(layout),
        block_tokens=group * cache.blocks_per_chunk,
        parts=[(row_bytes, [0])],
        aliases=list(dict.fromkeys([name, *served_names(core.config)])),
    )


def _host(worker: Worker, settings: Settings) -> str:
    return host_of(worker.vllm_config, settings)


def _revision(model: str) -> str:
    try:
        return fingerprint.of_model(model)
    except fingerprint.FingerprintError:
        return fingerprint.UNNAMED
