"""The objects of vLLM that the rest of the connector sees, with all members that it may read.

The type checker rejects the use of any other member, and any change. ``tests/versions`` checks that each version has them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

State = tuple[int, int, int]
"""A recurrent state that vLLM offers to be saved: its group, its page, and the tokens before it."""


@dataclass(frozen=True)
class LoRARequest(Protocol):
    """The adapter of a request."""

    lora_int_id: int
    lora_name: str
    lora_path: str
    load_inplace: bool


@dataclass(frozen=True)
class PlaceholderRange(Protocol):
    """The tokens that stand for an image, a video or a sound."""

    offset: int
    length: int


@dataclass(frozen=True)
class MultiModalFeatureSpec(Protocol):
    """An image, a video or a sound."""

    identifier: str
    mm_hash: str | None
    mm_position: PlaceholderRange


@dataclass(frozen=True)
class Request(Protocol):
    """A request in the scheduler."""

    request_id: str
    all_token_ids: list[int]
    num_tokens: int
    num_prompt_tokens: int
    num_computed_tokens: int
    num_preemptions: int
    block_hashes: Sequence[bytes]
    shared_prefix_boundary: int
    cache_salt: str | None
    lora_request: LoRARequest | None
    mm_features: Sequence[MultiModalFeatureSpec]
    prompt_embeds: object
    resumable: bool
    kv_transfer_params: Mapping[str, object] | None

    def is_finished(self) -> bool:
        """Whether it has ended, or was aborted."""


@dataclass(frozen=True)
class Page(Protocol):
    """A page of the KV cache, which vLLM calls ``KVCacheBlock``."""

    block_id: int
    ref_cnt: int
    block_hash: object
    block_hash_num_tokens: int | None


@dataclass(frozen=True)
class NewRequestData(Protocol):
    """A request in its first step."""

    req_id: str
    num_computed_tokens: int


@dataclass(frozen=True)
class CachedRequestData(Protocol):
    """The other requests of a step."""

    req_ids: Sequence[str]
    num_computed_tokens: Sequence[int]


@dataclass(frozen=True)
class KVConnectorBlockState(Protocol):
    """The recurrent states that a step offers, by request."""

    boundary_state_offloads: Mapping[str, list[State]]


@dataclass(frozen=True)
class SchedulerOutput(Protocol):
    """A step."""

    total_num_scheduled_tokens: int
    num_scheduled_tokens: Mapping[str, int]
    scheduled_new_reqs: Sequence[NewRequestData]
    scheduled_cached_reqs: CachedRequestData
    kv_connector_block_state: KVConnectorBlockState


class Worker(Protocol):
    """The worker of a rank, as ``Core.on_ranks`` passes it."""

    vllm_config: Any
    weft_rank: Any
    """Weft's own, by which such calls find the worker's half."""
