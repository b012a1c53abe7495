"""How the cluster knows an engine of vLLM and its ranks, also while weft is off."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from vllm.config import VllmConfig


def served_names(config: VllmConfig) -> list[str]:
    """Return the names under which clients ask for the model."""
    names = config.model_config.served_model_name
    return [names] if isinstance(names, str) else list(names or [config.model_config.model])


def rank_of(config: VllmConfig) -> int:
    """Return the rank of this worker in its engine."""
    return int(config.parallel_config.rank % config.parallel_config.world_size)


def data_rank_of(config: VllmConfig) -> int | None:
    """Return the number of this engine among the data-parallel ranks behind its URL; ``None`` if it is the only one."""
    parallel = config.parallel_config
    if parallel.data_parallel_external_lb or not is_replica(config.kv_transfer_config.engine_id):
        return None
    return int(parallel.data_parallel_rank_local if parallel.data_parallel_hybrid_lb else parallel.data_parallel_index)


def is_replica(engine_id: str) -> bool:
    """Whether the engine is one of several data-parallel ranks. If the ranks are independent, only its ID shows that."""
    return re.search(r"_dp\d+$", engine_id) is not None


def tier_rank_of(config: VllmConfig) -> int | None:
    """As ``data_rank_of``, for an engine with the tier, where a rank with a URL of its own is number 0."""
    return config.parallel_config.data_parallel_rank_local if is_replica(config.kv_transfer_config.engine_id) else None
