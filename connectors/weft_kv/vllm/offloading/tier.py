"""The tier below vLLM's own offloading (``weft_kv.vllm.tier``): chunks of vLLM's host memory, shared through the node.

vLLM names its chunks by its own block hashes, so that they are shared only between vLLMs of the same configuration. A chunk has
the bytes of all ranks of an engine. vLLM's scheduler calls these methods, so they return at once: threads do the lookups and
copies.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np
from vllm.v1.kv_offload.base import Locality, LookupResult, Medium
from vllm.v1.kv_offload.tiering.base import JobResult, SecondaryTierManager

from weft_kv import endpoint
from weft_kv.attachment import endpoint_of
from weft_kv.settings import Settings
from weft_kv.vllm import idle
from weft_kv.vllm.identity.origins import Origins
from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.internals.hooks import hook, split_arguments
from weft_kv.vllm.names import placed, tier_rank_of
from weft_kv.vllm.offloading.contract import derive
from weft_kv.vllm.offloading.lookups import Lookups
from weft_kv.vllm.offloading.requests import Requests
from weft_kv.vllm.offloading.rows import Rows

if TYPE_CHECKING:
    from collections.abc import Iterable

    from vllm.config import VllmConfig
    from vllm.v1.kv_offload.base import OffloadKey, ReqContext, RequestOffloadingContext, ScheduleEndContext
    from vllm.v1.kv_offload.tiering.base import TransferJob

    from weft_kv.vllm.internals.objects import Request

logger = logging.getLogger("vllm.weft")

JOBS_MAX = 512
"""Maximum number of transfers, loads and stores together. Further ones fail at once: vLLM computes, or does not store."""

RequestContext = versions.tier_request_context()


@dataclass(frozen=True, slots=True)
class _Attachment:
    origins: Origins
    requests: Requests
    rows: Rows
    lookups: Lookups


@dataclass(slots=True)
class _Job:
    is_load: bool
    begun: float
    keys: list[OffloadKey] | None = None
    """``None`` if vLLM had no room for the chunks."""
    copied: Future[int] | None = None
    """How many of them are copied; ``None`` if the job was not begun."""


class WeftTier(SecondaryTierManager):  # type: ignore[misc]  # vLLM has no types here
    """Chunks of vLLM's host memory, shared through the node."""

    medium: ClassVar[Medium] = Medium.STORAGE

    def __init__(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - vLLM's own arguments, and weft's settings
        inherited, self._given = split_arguments(SecondaryTierManager, kwargs)
        super().__init__(*args, **inherited)
        self.counts: Counter[str] = Counter()
        """Chunks loaded, stored, present, refused and failed so far."""
        self._running: dict[int, _Job] = {}
        self._threads = {load: ThreadPoolExecutor(1, f"weft-tier-{'load' if load else 'store'}") for load in (True, False)}
        self._config: VllmConfig | None = None
        self._attachment: _Attachment | None = None
        self._is_off = False
        self._attach()

    @hook()
    def _attach(self) -> None:
        self.locality = Locality(self._given.pop("locality", "REMOTE"))
        core = Core()
        self._config = core.config
        self._given = placed(self._given, tier_rank_of(core.config), owner=self)
        settings, offloading = Settings.read(self._given), self._offloading_spec.config
        view = np.asarray(self._primary_kv_view).view(np.uint8)
        contract, data_rank = derive(core, offloading, view.shape[1], settings), tier_rank_of(core.config)
        origins = Origins(core, settings, contract, data_rank, offloads=True)
        requests, rows = Requests(core, origins), Rows(core, offloading, view, contract, settings, self.counts)
        self._attachment = _Attachment(origins, requests, rows, Lookups(self.tier_type, rows, requests))
        core.before_requests(self._take_detours)
        logger.info("weft: tier of endpoint %s at %s, %r", endpoint_of(settings, data_rank), settings.socket, contract)

    @hook()
    def _take_detours(self, request: Request) -> None:
        if self._active is not None:
            self._active.requests.take_detours(request, self._active.rows.chunk_hashes)

    def give_up(self, where: str, error: Exception) -> None:
        """Turn weft off for good. Transfers that have begun are finished."""
        if not self._is_off:
            self._is_off = True
            idle.report_failure(self._config, self._given, where, error)

    @property
    def attached(self) -> bool:
        """Whether the tier is attached to the node."""
        return self._active is not None and self._active.origins.is_attached

    @property
    def _active(self) -> _Attachment | None:
        return None if self._is_off else self._attachment

    @hook(lambda: LookupResult.MISS)
    def lookup(self, key: OffloadKey, req_context: ReqContext) -> LookupResult:
        """Look up whether a chunk is available. The first answer is always to ask again."""
        if self._active is None or self._active.requests.to_load(req_context.req_id) is None or not self.attached:
            return LookupResult.MISS
        found = self._active.lookups.lookup(key, req_context)
        if found is None:
            return LookupResult.RETRY
        return LookupResult.HIT if found else LookupResult.MISS

    @hook()
    def submit_store(self, job_metadata: TransferJob) -> None:
        """Begin to store chunks."""
        self._submit(job_metadata, load=False)

    @hook()
    def submit_load(self, job_metadata: TransferJob) -> None:
        """Begin to load chunks."""
        self._submit(job_metadata, load=True)

    @hook(list)
    def get_finished_jobs(self) -> Iterable[JobResult]:
        """Take the transfers that have ended."""
        ended = [job_id for job_id, job in self._running.items() if job.copied is None or job.copied.done()]
        return [self._result(job_id) for job_id in ended]

    @hook(lambda: False)
    def has_pending_work(self) -> bool:
        """Whether a transfer is under way."""
        return bool(self._running)

    @hook(RequestContext)
    def on_new_request(self, req_context: ReqContext) -> RequestOffloadingContext:  # noqa: ARG002
        """Leave vLLM's defaults for a request."""
        return RequestContext()

    @hook()
    def on_request_finished(self, req_context: ReqContext) -> None:
        """Forget a request that has ended."""
        if self._active is not None:
            self._active.lookups.cleanup(req_context.req_id)
            self._active.requests.finished(req_context.req_id)

    @hook()
    def on_schedule_end(self, context: ScheduleEndContext) -> None:  # noqa: ARG002
        """Begin the lookups that a step has asked for."""
        if self._active is not None:
            self._active.requests.step_begins()
            self._active.lookups.flush()

    @hook()
    def drain_jobs(self) -> None:
        """Wait for all transfers, and forget all earlier chunks: vLLM calls this only when it clears its external caches."""
        wait([job.copied for job in self._running.values() if job.copied is not None])
        if self._active is not None:
            self._active.origins.clear()

    @hook()
    def shutdown(self) -> None:
        """End the threads, and leave the cluster."""
        for threads in self._threads.values():
            threads.shutdown(cancel_futures=True)
        attachment, self._attachment = self._attachment, None
        if attachment is not None:
            attachment.lookups.shutdown()
            logger.info("weft: %s", dict(self.counts))
            attachment.origins.client.close()
        endpoint.release(self)

    def _submit(self, transfer: TransferJob, *, load: bool) -> None:
        # vLLM waits for this job. Should the rest raise, it is a job that fails.
        job = self._running[transfer.job_id] = _Job(load, time.monotonic())
        if not versions.materialize(transfer):
            return
        job.keys = list(transfer.keys)
        if (active := self._active) is None or len(self._running) > JOBS_MAX:
            return
        context = transfer.req_context
        if chunks := active.requests.known(context.req_id) if load else active.requests.to_store(context.req_id):
            work = active.rows.load if load else active.rows.store
            job.copied = self._threads[load].submit(work, chunks, transfer, chunks.sources(job.keys, context))

    def _result(self, job_id: int) -> JobResult:
        job, done = self._running.pop(job_id), 0
        try:
            done = 0 if job.copied is None else job.copied.result()
        except Exception:
            logger.exception("weft: a transfer failed")
        keys = job.keys or []
        self.counts["failed"] += len(keys) - done
        if job.is_load and self._active is not None:
            # The requests that wait for these chunks would look them up again, and find them.
            self._active.lookups.mark_miss(keys[done:])
        return JobResult(
            job_id=job_id,
            success=job.keys is not None and done == len(keys),
            successful_keys=tuple(keys[:done]) or None,
            transfer_time=time.monotonic() - job.begun,
            transfer_bytes=done * self.block_size_bytes,
        )
