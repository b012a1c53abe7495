"""The linker that SGLang loads, one for each rank.

It declares loads that SGLang starts at admission, within its budget of pages. SGLang's other kind would take pages for every
request in the queue. A load has ended when it is accepted, so that one that fails is computed, and no request is aborted.
"""

# ruff: noqa: ANN401, ARG002 - SGLang has no types here, and dictates the parameters

from __future__ import annotations

from typing import Any, Final

from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig, PoolName
from sglang.srt.mem_cache.unified_cache.unified_cache_linker import LayerWiseLoadCounter, UnifiedCacheLinker
from sglang.srt.runtime_context import get_parallel

from weft_kv.injected import failures
from weft_kv.sglang.linker.connection import Connection
from weft_kv.sglang.linker.description import describe
from weft_kv.sglang.linker.group import Group
from weft_kv.sglang.linker.tier import Tier, Transfer
from weft_kv.sglang.log import logger
from weft_kv.sglang.scheduler import drafter_of, find_scheduler
from weft_kv.sglang.unsupported import UnsupportedError

STOP_SECONDS: Final = 10.0
"""Time for write-backs when the engine stops. SGLang 1.0.1 kills its schedulers after 15 s."""


class WeftLinker(UnifiedCacheLinker):  # type: ignore[misc]  # SGLang has no types here
    """Links the device's pages to the node. If weft cannot start, it finds nothing and takes nothing."""

    supported_load_modes = ("layer_wise",)

    def __init__(self, server_args: Any, params: Any, *, extra_config: Any, forward_stream: Any = None, **_others: Any) -> None:
        failures.forget()
        self.forward_stream = forward_stream
        self.layer_done_counter = LayerWiseLoadCounter(0)
        self.pools: dict[Any, object] = {PoolName.SWA: None}
        """SGLang passes no pages of a window that is not named here."""
        self._params = params
        self._group = Group(params.attn_tp_cache_group)
        self._scheduler = find_scheduler()
        self._config = _config_of(server_args, self._group, extra_config)
        self._connection = Connection(self._scheduler, self._config)
        self._tier: Tier | None = None
        self._connection.attempt("starting", self._prepare)

    def lookup(self, rid: str, transfers: list[Any]) -> list[int]:
        """Return the numbers of these pages that a request can load."""
        pages = self._tier.loadable(rid, len(transfers[0].keys)) if self._tier else 0
        return [pages] if pages else []

    def load(self, rid: str, transfers: list[Any]) -> bool:
        """Load them. Returns whether that has succeeded in all ranks."""
        return self._tier is not None and self._tier.load(rid, _transfers_of(transfers))

    def start_layer_wise_loading(self) -> int:
        """Return that a batch has nothing to wait for."""
        return -1

    def finish_layer_wise_loading(self, counter_index: int) -> bool:
        """Return that no accepted load has failed."""
        return True

    def cancel_queued_load(self, rid: str) -> bool:
        """Return that no load will write into a request's pages."""
        return True

    def offload(self, transfers: list[Any], session_id: str | None = None) -> bool:
        """Begin to save new pages of the tree."""
        if self._tier is None or not transfers:
            return False
        self._tier.save(_transfers_of(transfers))
        return True

    def num_completed_offloads(self) -> int:
        """Count the saves that have ended."""
        return self._tier.saves.count_ended() if self._tier else 0

    def pop_completed_offload(self) -> bool:
        """Return whether the oldest of them has succeeded."""
        return self._tier is not None and self._tier.saves.take()

    def reset(self) -> None:
        """Forget the tree."""
        if self._tier:
            self._tier.reset()

    def close(self) -> None:
        """Write back, and leave the cluster."""
        tier, self._tier = self._tier, None
        if tier:
            tier.hand_over(STOP_SECONDS)
            tier.saves.close()
            logger.info("weft: the write-back has ended")
        self._connection.close()

    def _prepare(self) -> None:
        if self._scheduler.is_initializing:
            self._connection.hooks.add(self._scheduler, "init_request_dispatcher", after=self._start)
        else:
            self._start()

    def _start(self) -> None:
        """What the ranks have in common is checked first. From then on each takes part, even if it cannot attach."""
        if drafter_of(self._scheduler) is not None or self._scheduler.enable_unified_memory:
            message = "--weft cannot copy the pages of draft models, or of unified memory: use weft as SGLang's storage backend"
            raise UnsupportedError(message)
        model = self._scheduler.tp_worker.model_runner.model
        cache = describe(self._params, set(self._scheduler.tree_cache.components), model, self._group.size)
        tier = Tier(self._scheduler, self._group, self._connection, self.record_transfer_ready)
        tier.install(self._connection.hooks)
        self._tier = tier
        self._connection.start(cache)


def _transfers_of(transfers: list[Any]) -> list[Transfer]:
    return [Transfer(str(one.name), one.keys, one.device_indices) for one in transfers]


def _config_of(arguments: Any, group: Group, settings: Any) -> HiCacheStorageConfig:
    parallel = get_parallel()
    return HiCacheStorageConfig(
        tp_rank=group.rank,
        tp_size=group.size,
        pp_rank=0,
        pp_size=1,
        attn_cp_rank=parallel.attn_cp_rank,
        attn_cp_size=parallel.attn_cp_size,
        dcp_size=parallel.attn_dcp_size,
        dp_rank=parallel.attn_dp_rank,
        is_mla_model=False,
        enable_storage_metrics=False,
        is_page_first_layout=False,
        model_name=arguments.served_model_name or arguments.model_path,
        extra_config={"weft": settings},
    )
