"""The KV connector that vLLM loads. It passes vLLM's calls on to the scheduler's half and the worker's half.

vLLM creates one connector in its scheduler and one in the worker of each rank, mostly in processes of their own. Each has one of
the halves.

If anything fails in either, the engine gets its pages back and runs on without weft, and the log says so once.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorBase_V1,
    KVConnectorRole,
    KVConnectorTransferResults,
    SupportsHMA,
)

from weft_kv import endpoint
from weft_kv.errors import logged
from weft_kv.injected import failures
from weft_kv.settings import Settings
from weft_kv.vllm import idle, names, start
from weft_kv.vllm.internals import layout, shutdown, versions
from weft_kv.vllm.internals.core import Core, RankError
from weft_kv.vllm.internals.hooks import hook
from weft_kv.vllm.metrics import HitMetrics, HitStats
from weft_kv.vllm.orders import Orders, Report
from weft_kv.vllm.worker.rank import Rank

if TYPE_CHECKING:
    from collections.abc import Iterable

    import torch
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorMetadata
    from vllm.v1.outputs import KVConnectorOutput

    from weft_kv.vllm.internals.objects import Request, SchedulerOutput
    from weft_kv.vllm.scheduler import SchedulerHalf
    from weft_kv.vllm.worker import WorkerHalf

# Under vLLM's logger, so that it is seen where vLLM's own messages are.
logger = logging.getLogger("vllm.weft")

IDLE_WAIT = 0.005
"""Seconds that a step with nothing to compute waits for a load. The request then continues one step earlier, and the engine's
loop does not compete with the copy for the CPU."""

NO_REQUEST = "weft: a load has ended"
"""Between steps, vLLM fetches a rank's report only with a result of a transfer. It ignores the failure of an unknown request."""


class WeftConnector(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]  # vLLM has no types here
    """Loads the KV cache of known prefixes from weft, and saves what the engine computes."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - as this version of vLLM has them
        super().__init__(*args, **kwargs)
        self._scheduler: SchedulerHalf | None = None
        self._rank: Rank | None = None
        self._core: Core | None = None
        self._given = self._kv_transfer_config.kv_connector_extra_config
        """The user's settings; once the engine has started, with its name and URL."""
        self._is_off = False
        self._has_started = False
        self._failure = ""
        """Why a hook of this rank has failed."""
        self._failed_hooks: set[str] = set()

    @property
    def _active(self) -> SchedulerHalf | None:
        return None if self._is_off else self._scheduler

    @property
    def _worker(self) -> WorkerHalf | None:
        return None if self._rank is None else self._rank.half

    def give_up(self, where: str, error: Exception) -> None:
        """Turn weft off for good. The scheduler reports that, once for each engine."""
        is_new = where not in self._failed_hooks
        self._failed_hooks.add(where)
        if self._is_off:
            if is_new:
                logger.error("weft has also failed in %s", where, exc_info=error)
            return
        self._is_off = True
        if self.role is KVConnectorRole.WORKER:
            logger.error("weft failed in %s", where, exc_info=error)
            self._failure = f"{where} failed in a rank ({type(error).__name__}: {error})"
            return
        idle.report_failure(self._vllm_config, self._given, where, error, is_connector=True)
        self._turn_off()

    @hook()
    def _turn_off(self) -> None:
        if self._scheduler is not None and self._core is not None:
            # Not now, since a step may be half scheduled; and not in one of vLLM's hooks, which may be what fails.
            self._core.before_steps(self._give_back)
            self._scheduler.turn_off()

    @hook()
    def _give_back(self) -> None:
        if self._scheduler is not None:
            self._scheduler.give_back()

    @property
    def has_unordered_loads(self) -> bool:
        """False: a load waits for the work that was queued on the device before it."""
        return False

    @classmethod
    def only_restores_canonical_kv(cls, *_args: object, **_kwargs: object) -> bool:
        """True: loads write whole pages, which vLLM has computed with the same layout."""
        return True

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
        return self._worker is not None and self._worker.is_attached

    # Scheduler side.

    @hook()
    def bind_kv_cache_manager(self, kv_cache_manager: object) -> None:
        """The KV cache is allocated, and all ranks have registered it. Weft serves the engine only if each can load and save."""
        failures.forget()
        self._core = Core()
        exit_seconds = self._core.config.shutdown_timeout
        is_extended = shutdown.restore(self._core.config)
        self._given = names.placed(self._given, names.data_rank_of(self._vllm_config), owner=self)
        self._core.before_standstill(self._give_back)
        self._scheduler = start.engine(self._core, self._vllm_config, kv_cache_manager, Settings.read(self._given))
        self._core.before_resets(self._abort_probes)
        if exit_seconds:
            # Other data-parallel ranks may still be finishing their requests.
            is_last = is_extended or not names.is_replica(self._kv_transfer_config.engine_id)
            self._core.before_exit(partial(self._scheduler.give_back, exit_seconds), fails_requests=is_last)

    @hook()
    def set_xfer_handshake_metadata_pp_aware(self, metadata: object) -> None:
        """Ignore what the ranks of other connectors say. vLLM's default refuses it with pipeline parallelism."""

    @hook()
    def on_new_request(self, request: Request) -> None:
        """A request arrives."""
        if not self._has_started:
            self._has_started = True
            self._before_first_request()
        if half := self._active:
            half.on_new_request(request)

    def _before_first_request(self) -> None:
        if self._core is None:
            message = "vLLM has not called bind_kv_cache_manager"
            raise RuntimeError(message)
        if not start.is_one_of_several(self._core, self._vllm_config):
            # Weft's loads wait for the steps that are queued. Those of other connectors may not.
            self._core.free_pages_at_once()
        if half := self._active:
            half.queue.check()
            if half.hits.cache.has_windows_only_at_steps:
                self._core.end_steps_at_branches()
            self._core.before_steps(self._add_probes)

    @hook()
    def _add_probes(self) -> None:
        if half := self._active:
            half.hidden.before_step()

    @hook()
    def _abort_probes(self) -> None:
        if self._scheduler is not None:
            self._scheduler.hidden.abort_all()

    @hook(lambda: False)
    def may_load_async(self, request: Request) -> bool:
        """Whether a request that waits may get blocks from the node."""
        return self._active is not None and self._active.hits.lookups.may_hit(request)

    @hook(lambda: (0, False))
    def get_num_new_matched_tokens(self, request: Request, num_computed_tokens: int) -> tuple[int | None, bool]:
        """Count the tokens that can be loaded beyond those computed. The load is always asynchronous."""
        tokens = 0 if self._active is None else self._active.matched_tokens(request, num_computed_tokens)
        return tokens, bool(tokens)

    @hook()
    def update_state_after_alloc(self, request: Request, blocks: object, num_external_tokens: int) -> None:  # noqa: ARG002
        """Blocks were allocated for a request."""
        if half := self._active:
            half.allocated(request, num_external_tokens)

    @hook(dict)
    def get_external_cache_hit_sources(self, request: Request, num_external_tokens: int) -> dict[object, int]:
        """Split the tokens of a load by their tier."""
        tiers = self._active.tiers(request) if self._active and num_external_tokens else {}
        return {versions.hit_source(tier): tokens for tier, tokens in tiers.items()}

    @hook(partial(Orders, is_off=True))
    def build_connector_meta(self, scheduler_output: SchedulerOutput) -> KVConnectorMetadata:
        """Return the orders for a step."""
        return half.orders(scheduler_output) if (half := self._active) else Orders(is_off=True)

    @hook()
    def update_connector_output(self, connector_output: KVConnectorOutput) -> None:
        """Take what the ranks have reported in a step."""
        if (half := self._active) and isinstance(report := connector_output.kv_connector_worker_meta, Report):
            if report.failure:
                raise RankError(report.failure)
            half.held.record(report)

    @hook(tuple)
    def take_events(self) -> Iterable[object]:
        """Return no events: ``TierEvents`` publishes without waiting for a step. vLLM calls this when one has ended."""
        if half := self._active:
            half.step_ended()
        return ()

    @hook()
    def get_kv_connector_stats(self) -> HitStats | None:
        """Take the tokens that were loaded since the last call."""
        if self._scheduler is None or not (tokens := self._scheduler.hits.loads.loaded_tokens):
            return None
        stats = HitStats(dict(tokens))
        tokens.clear()
        return stats

    @classmethod
    def build_kv_connector_stats(cls, data: dict[str, int] | None = None) -> HitStats:
        """Restore those in the process that logs them."""
        return HitStats(data or {})

    @classmethod
    def build_prom_metrics(cls, *args: object, **kwargs: object) -> HitMetrics | None:
        """Register weft's counter among the engine's metrics."""
        try:
            return HitMetrics(*args, **kwargs)
        except Exception as error:
            logger.warning("weft: vLLM's metrics will not show its hits by tier: %s", error)
            return None

    @hook(lambda: (False, None))
    def request_finished(self, request: Request, block_ids: list[int]) -> tuple[bool, dict[str, Any] | None]:  # noqa: ARG002
        """A request ends. Its blocks may be freed: those that are being saved have a reference of their own."""
        if half := self._active:
            half.finished(request)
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
        """Whether the engine has to continue with empty steps, for recalls and for reports of saves. A pause needs none."""
        if (half := self._scheduler) is None:
            return False
        return (half.held.is_busy or (half.write_backs.recalls.is_due and not self._is_off)) and not half.queue.is_paused

    @hook(lambda: False)
    def has_pending_block_frees(self) -> bool:
        """Whether the engine gets blocks back when saves end. It then waits instead of preempting a request."""
        return self._scheduler is not None and self._scheduler.held.need_pages(is_urgent=True)

    @classmethod
    def get_required_kvcache_layout(cls, *_args: object, **_kwargs: object) -> str | None:
        """Ask for blocks whose layers are side by side, if the engine can start with them."""
        return layout.preferred()

    # Worker side.

    @hook()
    def register_kv_caches(self, kv_caches: dict[str, torch.Tensor]) -> None:
        """Take the engine's KV cache, which is allocated."""
        self._rank = Rank(self._vllm_config, self._kv_cache_config, kv_caches)
        with logged(logger, "a signal to all processes of this engine will lose the blocks that only its device has"):
            shutdown.outlive_core(self._vllm_config.shutdown_timeout)

    @hook()
    def unregister_kv_caches(self) -> None:
        """End all copies: the engine goes to sleep. When it wakes, its KV cache is at the same addresses."""
        if self._worker is not None:
            self._worker.orders.stop()

    @hook()
    def handle_preemptions(self, kv_connector_metadata: KVConnectorMetadata) -> None:
        """A step is about to write pages. Once weft is off, end all copies: the scheduler's call for that may have failed."""
        if self._worker is not None and isinstance(kv_connector_metadata, Orders) and kv_connector_metadata.is_off:
            self._worker.orders.stop()

    @hook()
    def bind_connector_metadata(self, connector_metadata: KVConnectorMetadata) -> None:
        """Take the orders of a step, whose work is not queued yet."""
        super().bind_connector_metadata(connector_metadata)
        self.handle_preemptions(connector_metadata)
        if self._worker is not None:
            self._worker.step_begins(self._orders())

    @hook(lambda: Report(failure="a rank cannot report its loads and saves: see its log"))
    def build_connector_worker_meta(self) -> Report | None:
        """Tell the scheduler which orders have ended in this rank, or that it has failed."""
        if (half := self._worker) is None:
            return None
        if half.failure is not None:
            self.give_up("copying", half.failure)
        report = Report(half.orders.take(), self._failure)
        return report if report.outcomes or report.failure else None

    @hook()
    def start_load_kv(self, forward_context: object) -> None:  # noqa: ARG002
        """Begin the loads of this step."""
        if self._worker is not None and not self._is_off:
            self._worker.load(self._orders().loads)

    @hook()
    def wait_for_layer_load(self, layer_name: str) -> None:
        """Do nothing: no step uses blocks that are still being loaded."""

    @hook()
    def save_kv_layer(self, layer_name: str, kv_layer: torch.Tensor, attn_metadata: object) -> None:
        """Do nothing: blocks are saved when all layers are computed."""

    @hook()
    def wait_for_save(self) -> None:
        """Begin the saves of this step. Does not wait: the scheduler keeps the blocks."""
        if self._worker is not None and not self._is_off:
            self._worker.save(self._orders().saves)

    @hook(KVConnectorTransferResults)
    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:  # noqa: ARG002
        """Name no request: the scheduler's half ends a load, when all ranks have reported it."""
        has_news = self._worker is not None and self._worker.orders.has_ended_load(IDLE_WAIT if self._orders().idle else 0)
        return KVConnectorTransferResults(failed_recving={NO_REQUEST} if has_news else set())

    @hook()
    def shutdown(self) -> None:
        """End the threads, and leave the cluster."""
        for half in (self._scheduler, self._worker):
            if half is not None:
                half.close()
        if self._worker is not None and self._worker.counts:
            logger.info("weft: %s", dict(self._worker.counts))
        self._scheduler = self._rank = None
        endpoint.release(self)

    def _orders(self) -> Orders:
        """Return the orders of this step; none between steps."""
        metadata = self._get_connector_metadata() if self.has_connector_metadata() else None
        return metadata if isinstance(metadata, Orders) else Orders()
