"""Keeps the place in the batch, and the adapter's slot, of each request that waits for weft.

vLLM counts neither for a request that it has put off. It would admit later requests instead, and begin loads for its whole queue,
with their pages and adapters. So requests run in the order, and in the batches, that they would have without weft.
"""

from __future__ import annotations

from collections.abc import Collection

from vllm.config import VllmConfig

from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.objects import LoRARequest, Request
from weft_kv.vllm.internals.request_queue import RequestQueue


class Admission:
    """The requests that a step has considered so far."""

    def __init__(self, config: VllmConfig, queue: RequestQueue, loading: Collection[Request]) -> None:
        self._queue = queue
        self._loading = loading
        self._places = config.scheduler_config.max_num_seqs
        self._keeps_places = not versions.loads_ahead(config)
        self._adapter_slots = config.lora_config.max_loras if config.lora_config else 0
        self._deferred: list[Request] = []
        self._deferred_before: list[Request] = []
        """Those of the last step. Their slots are not for earlier requests, which they have passed because they had one."""
        self._adapters: dict[int, LoRARequest] | None = None

    def admits(self, request: Request) -> bool:
        """Whether the request would get its turn if those before it were running."""
        waiting = len(self._loading) + len(self._deferred)
        if waiting and self._keeps_places and not self._queue.reserve(waiting):
            return False
        if (lora := request.lora_request) is None:
            return True
        if self._adapters is None:
            deferred = (other for other in self._deferred_before if not other.is_finished())
            loras = (other.lora_request for other in (*self._queue.running, *self._loading, *deferred))
            self._adapters = {other.lora_int_id: other for other in loras if other}
        if lora.lora_int_id not in self._adapters and len(self._adapters) >= self._adapter_slots:
            return False
        self._adapters[lora.lora_int_id] = lora
        return True

    @property
    def adapters(self) -> list[LoRARequest]:
        """Those that have a slot, once a request with an adapter was admitted."""
        return list((self._adapters or {}).values())

    def defer(self, request: Request) -> None:
        """An admitted request has to wait for a lookup, for another's load, or for a write-back."""
        self._deferred.append(request)

    def close(self) -> None:
        """No further request gets pages in this step, so vLLM need not look for the hit of each."""
        self._queue.reserve(self._places)

    def end_step(self) -> None:
        """The step is scheduled."""
        self._queue.unreserve()
        self._deferred_before = self._deferred
        self._deferred = []
        self._adapters = None
