"""The requests that wait in vLLM's scheduler. What weft needs of that scheduler beyond the interface of connectors is here.

That interface ends a load only with the output of a step, and has no way to take one back.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from vllm.sampling_params import SamplingParams
from vllm.v1.core.sched.interface import PauseState
from vllm.v1.outputs import KVConnectorOutput
from vllm.v1.request import Request, RequestStatus

from weft_kv.vllm.internals import objects, versions
from weft_kv.vllm.internals.core import Core

USED: Final = """requests running waiting kv_holding_waiting finished_recving_kv_req_ids max_num_active_reqs pause_state
add_request finish_requests has_unfinished_requests _inflight_prefills _update_from_kv_xfer_finished""".split()  # noqa: SIM905
"""Members of the scheduler. They are checked before the first load, which could not be ended without them."""


class RequestQueue:
    """The queue of one engine. Requests may be moved only while no step is being scheduled."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._batch_size: int | None = None
        """The scheduler's own limit of running requests, while it is lowered."""

    def check(self) -> None:
        """Raise ``AttributeError`` unless the scheduler is as expected."""
        for name in USED:
            getattr(self._scheduler, name)

    @property
    def running(self) -> Sequence[objects.Request]:
        """The requests that the engine computes."""
        return self._core.running

    @property
    def is_paused(self) -> bool:
        """Whether the engine admits no requests."""
        return self._scheduler.pause_state is not PauseState.UNPAUSED

    @property
    def is_draining(self) -> bool:
        """Whether the engine stops after its present requests. It is killed if they take too long."""
        return self._core.is_stopping

    @property
    def has_requests(self) -> bool:
        """Whether requests run or wait."""
        return bool(self._scheduler.has_unfinished_requests())

    def add_first(self, request: Request) -> None:
        """Add a request, as the first that waits."""
        self._scheduler.add_request(request)
        self._scheduler.waiting.remove_requests([request])
        self._scheduler.waiting.prepend_request(request)

    def abort(self, request_ids: list[str]) -> None:
        """End requests."""
        self._scheduler.finish_requests(request_ids, RequestStatus.FINISHED_ABORTED)

    def reserve(self, places: int) -> bool:
        """Keep so many places of the batch free. Returns whether another request fits."""
        if self._batch_size is None:
            self._batch_size = self._scheduler.max_num_active_reqs
        # vLLM stops at this limit. If weft only put off each further request, every step would visit the whole queue.
        self._scheduler.max_num_active_reqs = self._batch_size - places
        return len(self.running) + places < self._batch_size

    def unreserve(self) -> None:
        """Give the scheduler its whole batch again."""
        if self._batch_size is not None:
            self._scheduler.max_num_active_reqs = self._batch_size
            self._batch_size = None

    def begin_load(self, request: Request) -> None:
        """Say that ``end_load`` will end the load of a request, and not its ranks."""
        versions.withhold_load(self._scheduler, request)

    def end_load(self, request: Request) -> None:
        """Say that nothing writes the pages of a request any more: it runs next, or is freed if it was aborted."""
        is_known = self._scheduler.requests.get(request.request_id) is request
        if is_known and (request.is_finished() or is_loading(request)):
            self._scheduler._update_from_kv_xfer_finished(KVConnectorOutput(finished_recving={request.request_id}))  # noqa: SLF001

    def put_back(self, request: Request, valid_tokens: int = 0) -> None:
        """Take the pages of a request whose load has ended, and make it the first that waits.

        ``valid_tokens`` stay in the prefix cache, where it finds them again.
        """
        if request.is_finished() or request.status == RequestStatus.RUNNING or not request.num_computed_tokens:
            return
        scheduler = self._scheduler
        if valid_tokens:
            scheduler.kv_cache_manager.cache_blocks(request, valid_tokens)
        scheduler.kv_cache_manager.free(request)
        request.num_computed_tokens = 0
        request.status = RequestStatus.PREEMPTED if request.num_preemptions else RequestStatus.WAITING
        scheduler.finished_recving_kv_req_ids.discard(request.request_id)
        scheduler._inflight_prefills.discard(request)  # noqa: SLF001
        versions.forget_load(scheduler, request)
        scheduler.kv_holding_waiting.remove_requests([request])
        scheduler.waiting.prepend_request(request)

    @property
    def _scheduler(self) -> Any:  # noqa: ANN401 - vLLM has no types here
        return self._core.scheduler


def is_loading(request: Request) -> bool:
    """Whether a request has pages for a load, which are not in the prefix cache yet."""
    return bool(request.status == RequestStatus.WAITING_FOR_REMOTE_KVS)


def is_aborted(request: Request) -> bool:
    """Whether a request was ended before its time."""
    return bool(request.status == RequestStatus.FINISHED_ABORTED)


def front_of(request: Request, name: str, tokens: int) -> Request:
    """Return a request for so many tokens of another. Models cannot take a part of their media, so it has all or none."""
    has_media = any(feature.mm_position.offset < tokens for feature in request.mm_features)
    if has_media:
        tokens = max(tokens, *(feature.mm_position.offset + feature.mm_position.length + 1 for feature in request.mm_features))
    pooling = request.pooling_params and request.pooling_params.clone()
    return Request(
        name,
        list(request.all_token_ids[:tokens]),
        None if pooling else SamplingParams(max_tokens=1, temperature=0.0, detokenize=False),
        pooling,
        arrival_time=request.arrival_time,
        mm_features=list(request.mm_features) if has_media else None,
        lora_request=request.lora_request,
        cache_salt=request.cache_salt,
        priority=request.priority,
        block_hasher=request._block_hasher,  # noqa: SLF001 - it has no public name
    )
