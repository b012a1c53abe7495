"""The ranks of an engine, and how they tell each other what they have.

They meet in torch's key-value store. A collective operation would hang the engine if weft is off in one rank, or if stages of a
pipeline get a message at different times.
"""

from __future__ import annotations

import itertools
import json
import uuid
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from torch import distributed

if TYPE_CHECKING:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig

_ATTACHMENTS: Final = itertools.count()
"""Numbers the storage backends of this process. All ranks create theirs in the same order."""


class Ranks:
    """One rank's view. With data-parallel attention, several engines share the processes that have the weights of a model."""

    def __init__(self, config: HiCacheStorageConfig, store: distributed.Store) -> None:
        self._store = store
        self.tp_size: int = config.tp_size
        self.size: int = config.pp_size * config.tp_size
        self.rank: int = config.pp_rank * config.tp_size + config.tp_rank
        first = config.dp_rank * self.size
        self.of_engine = range(first, first + self.size)
        """Numbers of the processes that have a part of this engine's cache."""
        self.of_model = range(distributed.get_world_size() if distributed.is_initialized() else self.size)
        """Numbers of the processes that have a part of the weights."""
        self.nonce: str = store.compare_set("nonce", "", uuid.uuid4().hex).decode()
        """Unique to this start of the engine, and the same in all ranks."""

    def publish(self, topic: str, value: object) -> None:
        """Replace what this rank says about a topic."""
        self._store.set(f"{topic}/{self.of_engine[self.rank]}", json.dumps(value))

    def collect(self, topic: str, processes: Iterable[int]) -> list[Any] | None:
        """Return what each of some processes says about a topic; ``None`` until all have spoken. Does not wait for them."""
        keys = [f"{topic}/{process}" for process in processes]
        return [json.loads(value) for value in self._store.multi_get(keys)] if self._store.check(keys) else None


def new_store() -> distributed.Store:
    """Return an empty store, which all ranks of the engine share."""
    if not distributed.is_initialized():
        return distributed.HashStore()
    default = distributed.distributed_c10d._get_default_store()  # noqa: SLF001 - it has no public name
    return distributed.PrefixStore(f"weft/{next(_ATTACHMENTS)}", default)
