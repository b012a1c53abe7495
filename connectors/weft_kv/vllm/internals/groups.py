"""The engine's KV cache groups, and what a hit needs of each, as vLLM's own managers answer it."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, Final

from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.core import UnsupportedError

PROBED_TOKENS: Final = 1 << 20
"""A group that skips no token of a prefix of this length needs every page."""

NOT_BY_PREFIX: Final = frozenset({"CrossAttentionManager", "RSWAManager"})
"""Managers whose KV depends on more than the tokens before it: on an encoder's input, or on where the prompt ends."""


@dataclass(frozen=True, slots=True)
class Group:
    """Layers that share a table of pages, which vLLM calls blocks."""

    page_tokens: int
    """Tokens of a page, over all ranks of context parallelism."""
    reach: int | None = None
    """A hit needs the pages of at most so many of its last tokens; ``None``: of all; 0: the engine rebuilds them."""
    is_state: bool = False
    """Whether a page is a recurrent state, which holds only where the engine has kept it."""


def groups_of(cache_manager: Any) -> list[Group]:  # noqa: ANN401 - vLLM has no types here
    """Return the groups of a ``KVCacheManager``. Raises ``UnsupportedError``."""
    managers = cache_manager.coordinator.single_type_managers
    step = math.lcm(*(manager.block_size for manager in managers))
    groups = []
    for declared, manager in zip(cache_manager.kv_cache_config.kv_cache_groups, managers, strict=True):
        kind = type(manager).__name__
        is_state = hasattr(manager, "num_speculative_blocks")
        if kind in NOT_BY_PREFIX or any(getattr(spec, "non_causal", False) for spec in versions.specs(declared).values()):
            message = f"KV cache of kind {kind} depends on more than the tokens before it, so prefixes cannot be shared"
            raise UnsupportedError(message)
        if is_state and not cache_manager.enable_caching:
            message = "vLLM keeps no recurrent states that weft could store: start it with --enable-prefix-caching"
            raise UnsupportedError(message)
        if not versions.is_cacheable(declared):
            groups.append(Group(manager.block_size, reach=0))
            continue
        if declared.host_resident or not declared.enable_kv_transfer:
            message = f"vLLM does not let connectors copy KV cache of kind {kind} on the device: start it without HiSparse"
            raise UnsupportedError(message)
        reach = None
        if manager.get_num_skipped_tokens(PROBED_TOKENS):
            reach = max(end - manager.get_num_skipped_tokens(end) for end in range(step, PROBED_TOKENS + step, step))
        groups.append(Group(manager.block_size, reach, is_state))
    if all(group.reach == 0 for group in groups):
        message = "this model has no KV cache that prefixes could share"
        raise UnsupportedError(message)
    return groups
