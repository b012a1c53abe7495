"""The KV connector that vLLM loads. It passes vLLM's calls on to the scheduler's half and the worker's half.

vLLM creates one connector in its scheduler and one in the worker of each rank, mostly in processes of their own. Each has one of
the halves.

If anything fails here, the engine runs on without weft, and the log says so once.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorBase_V1,
    KVConnectorRole,
    KVConnectorTransferResults,
    SupportsHMA,
)

from weft_kv.vllm import idle, layout, start
from weft_kv.vllm.hooks import hook
from weft_kv.vllm.orders import Done, Orders

if TYPE_CHECKING:
    from collections.abc import Iterable

    import torch
    from vllm.distributed.kv_events import KVCacheEvent
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorMetadata
    from vllm.forward_context import ForwardContext
    from vllm.v1.attention.backend import AttentionMetadata
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

    from weft_kv.vllm.scheduler import SchedulerHalf
    from weft_kv.vllm.worker import WorkerHalf

# Under vLLM's logger, so that it is seen where vLLM's own messages are.
logger = logging.getLogger("vllm.weft")


class WeftConnector(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]  # vLLM has no types here
    """Loads the KV cache of known prefixes from weft, and saves what the engine computes."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - as this version of vLLM has them
        super().__init__(*args, **kwargs)
        self._scheduler: SchedulerHalf | None = None
        self._rank: start.Rank | None = None
        self._is_off = False

    @property
    def _worker(self) -> WorkerHalf | None:
        return None if self._rank is None else self._rank.half

    def give_up(self, where: str, error: Exception) -> None:
        """Turn weft off for good. The scheduler reports that, once for each engine."""
        if self.role is KVConnectorRole.WORKER:
            logger.error("weft failed in %s", where, exc_info=error)
            return
        if self._scheduler is not None:
            self._scheduler.turn_off()
        if not self._is_off:
            self._is_off = True
            idle.report_failure(self._vllm_config, self._kv_transfer_config.kv_connector_extra_config, where, error)

    @property
    def requires_kv_delivery(self) -> bool:
        """False: blocks that are not saved are only misses."""
        return False

    @property
    def supports_transfer_polling(self) -> bool:
        """True: vLLM 0.35 asks between steps whether a load has ended, so that its request gets into the next one."""
        return True

    @property
    def counts(self) -> dict[str, int]:
        """Blocks of this worker so far: loaded and failed in engine blocks; stored, present, refused and dropped in weft's."""
        return dict(self._worker.counts) if self._worker is not None else {}

    @property
    def attached(self) -> bool:
        """Whether the connector is attached to the node."""
        if self._scheduler is not None:
            return self._scheduler.origins.is_attached
        return self._worker is not None and self._worker.client.attached

    # Scheduler side.

    @hook()
    def bind_kv_cache_manager(self, kv_cache_manager: KVCacheManager) -> None:
        """The KV cache is allocated, and all ranks have registered it. Weft serves the engine only if each can load and save."""
        self._scheduler = start.engine(self._vllm_config, kv_cache_manager)

    @hook()
    def set_xfer_handshake_metadata_pp_aware(self, metadata: object) -> None:
        """Ignore what the ranks of other connectors say. vLLM's default refuses it with pipeline parallelism."""

    @hook()
    def on_new_request(self, request: Request) -> None:
        """A request arrives."""
        if self._scheduler is not None:
            self._scheduler.on_new_request(request)
        elif not self._is_off:
            message = "vLLM has not called bind_kv_cache_manager"
            raise RuntimeError(message)

    @hook(lambda: False)
    def may_load_async(self, request: Request) -> bool:
        """Whether a request that waits may get blocks from the node."""
        return self._scheduler is not None and self._scheduler.may_load(request)

    @hook(lambda: (0, False))
    def get_num_new_matched_tokens(self, request: Request, num_computed_tokens: int) -> tuple[int | None, bool]:
        """Count the tokens that can be loaded beyond those computed. The load is always asynchronous."""
        tokens = 0 if self._scheduler is None else self._scheduler.matched_tokens(request, num_computed_tokens)
        return tokens, bool(tokens)

    @hook()
    def update_state_after_alloc(self, request: Request, blocks: KVCacheBlocks, num_external_tokens: int) -> None:
        """Blocks were allocated for a request."""
        if self._scheduler is not None:
            self._scheduler.allocated(request, blocks, num_external_tokens)

    @hook(Orders)
    def build_connector_meta(self, scheduler_output: SchedulerOutput) -> KVConnectorMetadata:
        """Return the orders for a step. Loads are ordered even if the saves fail, because the engine relies on them."""
        if self._scheduler is None:
            return Orders()
        orders = self._scheduler.take_orders(scheduler_output.total_num_scheduled_tokens)
        try:
            orders.saves = self._scheduler.saves(scheduler_output)
        except Exception as error:
            self.give_up("build_connector_meta", error)
        return orders

    @hook()
    def update_connector_output(self, connector_output: KVConnectorOutput) -> None:
        """Take the orders that ranks have finished in a step."""
        if self._scheduler is not None and isinstance(done := connector_output.kv_connector_worker_meta, Done):
            self._scheduler.open_orders.done(done)

    @hook(tuple)
    def take_events(self) -> Iterable[KVCacheEvent]:
        """Return no events: ``TierEvents`` publishes without waiting for a step. vLLM calls this when one has ended."""
        if self._scheduler is not None:
            self._scheduler.step_ended()
        return ()

    @hook(lambda: (False, None))
    def request_finished(self, request: Request, block_ids: list[int]) -> tuple[bool, dict[str, Any] | None]:  # noqa: ARG002
        """A request ends. Its blocks may be freed: those that are being saved have a reference of their own."""
        if self._scheduler is not None:
            self._scheduler.finished(request)
        return False, None

    @hook(lambda: (False, None))
    def request_finished_all_groups(
        self, request: Request, block_ids: tuple[list[int], ...]
    ) -> tuple[bool, dict[str, Any] | None]:
        """As ``request_finished``."""
        return self.request_finished(request, block_ids[0] if block_ids else [])

    @hook(lambda: True)
    def reset_cache(self) -> bool:
        """Forget all earlier blocks."""
        if self._scheduler is not None:
            self._scheduler.origins.clear()
        return True

    @hook(lambda: False)
    def has_pending_push_work(self) -> bool:
        """Whether the engine has to continue with empty steps, in which ranks report the saves that have ended."""
        return self._scheduler is not None and self._scheduler.open_orders.waits

    @hook(lambda: False)
    def has_pending_block_frees(self) -> bool:
        """Whether the engine gets blocks back when saves end. It then waits instead of preempting a request."""
        return self._scheduler is not None and self._scheduler.open_orders.frees

    @classmethod
    def get_required_kvcache_layout(cls, *_args: object, **_kwargs: object) -> str | None:
        """Ask for blocks whose layers are side by side, if the engine can start with them."""
        return layout.preferred()

    # Worker side.

    @hook()
    def register_kv_caches(self, kv_caches: dict[str, torch.Tensor]) -> None:
        """Take the engine's KV cache, which is allocated."""
        self._rank = start.Rank(self._vllm_config, self._kv_cache_config, kv_caches)

    @hook()
    def unregister_kv_caches(self) -> None:
        """Finish all copies: the engine goes to sleep. When it wakes, its KV cache is at the same addresses."""
        if self._worker is not None:
            self._worker.settle()

    @hook()
    def bind_connector_metadata(self, connector_metadata: KVConnectorMetadata) -> None:
        """Take the orders of a step, whose work is not queued yet."""
        super().bind_connector_metadata(connector_metadata)
        if self._worker is not None:
            self._worker.step_begins(self._orders().loads)

    @hook()
    def build_connector_worker_meta(self) -> Done | None:
        """Tell the scheduler which orders this rank has finished."""
        return None if self._worker is None else self._worker.done()

    @hook()
    def start_load_kv(self, forward_context: ForwardContext) -> None:  # noqa: ARG002
        """Begin the loads of this step."""
        if self._worker is not None:
            self._worker.load(self._orders().loads)

    @hook()
    def wait_for_layer_load(self, layer_name: str) -> None:
        """Do nothing: no step uses blocks that are still being loaded."""

    @hook()
    def save_kv_layer(self, layer_name: str, kv_layer: torch.Tensor, attn_metadata: AttentionMetadata) -> None:
        """Do nothing: blocks are saved when all layers are computed."""

    @hook()
    def wait_for_save(self) -> None:
        """Begin the saves of this step. Does not wait: the scheduler keeps the blocks."""
        if self._worker is not None:
            self._worker.save(self._orders().saves)

    @hook(KVConnectorTransferResults)
    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:  # noqa: ARG002
        """Return the requests whose load has ended, and those of them whose load has failed."""
        received, failed = (set(), set()) if self._worker is None else self._worker.received(idle=self._orders().idle)
        return KVConnectorTransferResults(finished_recving=received, failed_recving=failed)

    @hook(set)
    def get_block_ids_with_load_errors(self) -> set[int]:
        """Return the engine's blocks that were to be loaded and are missing."""
        return set() if self._worker is None else self._worker.missing()

    @hook()
    def shutdown(self) -> None:
        """End the threads, and leave the cluster."""
        for half in (self._scheduler, self._worker):
            if half is not None:
                half.close()
        if self._worker is not None and self._worker.counts:
            logger.info("weft: %s", dict(self._worker.counts))
        self._scheduler = self._rank = None

    def _orders(self) -> Orders:
        """Return the orders of this step; none between steps."""
        metadata = self._get_connector_metadata() if self.has_connector_metadata() else None
        return metadata if isinstance(metadata, Orders) else Orders()
