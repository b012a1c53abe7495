"""What weft needs to know about the engine that a rank belongs to. It is read once, in the scheduler's thread."""

from __future__ import annotations

import socket
from dataclasses import dataclass, field
from typing import Any, Self

from sglang.srt.runtime_context import get_context, get_parallel, get_server_args

from weft_kv.deviation import FOUR_BIT_ACTIVATIONS
from weft_kv.sglang import configuration, loaded
from weft_kv.sglang.scheduler import runners_of
from weft_kv.sglang.unsupported import UnsupportedError


@dataclass(frozen=True, kw_only=True, slots=True)
class Engine:
    """The defaults are for a program that uses SGLang's pools without an engine, such as a benchmark."""

    arguments: Any = None
    """As they were given, before SGLang resolved them."""
    settings: dict[str, str] = field(default_factory=dict)
    former_settings: dict[str, str] = field(default_factory=dict)
    former_checksum: str | None = None
    """That of the weights with release 48ee7d3d, if it is another one."""
    may_inherit: bool = False
    is_quantised: bool = False
    has_four_bits: bool = False
    """Whether it may round its activations to 4 bits."""
    cache_type: Any = None
    """That of its KV, which its pools declare as integers if it has 8 bits."""
    host: str = ""
    data_rank: int | None = None
    sources: dict[str, str] = field(default_factory=dict)
    """For each pool that uses the indices of another, that other's name."""
    window: int = 0
    """Tokens of the sliding window."""
    repeats: int | None = None
    """Consecutive ranks that have the same bytes in replicated pools; ``None`` for all."""
    shortest_hit: int = 0
    """SGLang loads no hit of fewer tokens."""
    device_tokens: int = 0
    """Size of its KV cache."""
    names_pairs: bool = False
    """Whether SGLang names pages by each token and the next, as it does for EAGLE and MTP."""

    @classmethod
    def of(cls, scheduler: Any) -> Self:  # noqa: ANN401 - SGLang has no types here
        """Describe the engine of a scheduler, which may be ``None`` only outside of an engine."""
        if scheduler is None:
            try:
                get_server_args()
            except ValueError:
                return cls()
            message = "SGLang's scheduler is not among the callers of its storage, so weights and adapters are unknown"
            raise UnsupportedError(message)
        resolved = get_context().resolved_server_args_dict()
        runners = runners_of(scheduler)
        specs = getattr(scheduler.tree_cache, "sidecar_pool_specs", ())
        is_dummy = "dummy" in {resolved["load_format"], resolved["speculative_draft_load_format"]}
        return cls(
            arguments=get_server_args(),
            settings=configuration.settings_of(runners),
            former_settings=configuration.former_settings_of(runners),
            former_checksum=_former_checksum(runners) if resolved.get("enable_lora") else None,
            has_four_bits=any(FOUR_BIT_ACTIVATIONS.search(str(runner.model_config.quantization)) for runner in runners),
            cache_type=getattr(runners[0], "kv_cache_dtype", None),
            # An engine that attaches later may no longer have the weights that its contract names.
            may_inherit=scheduler.is_initializing and not is_dummy,
            is_quantised=any(runner.model_config.quantization for runner in runners),
            # Ranks that Ray places have one command line.
            host=socket.gethostname() if resolved.get("use_ray") else str(resolved["node_rank"]),
            data_rank=data_rank(),
            sources={str(spec.pool_name): str(spec.indices_from_pool) for spec in specs},
            window=scheduler.sliding_window_size or 0,
            shortest_hit=getattr(scheduler.tree_cache, "prefetch_threshold", 0),
            device_tokens=scheduler.max_total_num_tokens,
            names_pairs=scheduler.spec_algorithm.is_eagle(),
        )


def _former_checksum(runners: list[Any]) -> str | None:
    try:
        return loaded.formerly_of_models(runner.model for runner in runners)
    except loaded.UnreadableError:
        return None


def data_rank() -> int | None:
    """Return the number of this engine among the data-parallel ranks behind its URL; ``None`` if it is the only one."""
    parallel = get_parallel()
    # A single engine may have a rank, too.
    return None if parallel.dp_rank is None or parallel.num_dp_ranks == 1 else int(parallel.dp_rank)
