"""Follows SGLang's scheduler, which tells its storage nothing about weights, adapters and requests."""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from typing import Any, Final

from weft_kv.experts import MovableExperts
from weft_kv.sglang import loaded
from weft_kv.sglang.hooks import Hooks
from weft_kv.sglang.namespaces import Namespaces
from weft_kv.sglang.ranks import Ranks
from weft_kv.sglang.transfers import NEEDS_IDLE, end_transfers
from weft_kv.sglang.unsupported import UnsupportedError
from weft_kv.sglang.weights import Weights

SUSPECT: Final = re.compile(r"(?!Get).*(Weight|MemoryOccupation|FlushCache|ContinueGeneration|Rpc|Checkpoint|Elastic)")
"""Types of messages that may change weights, or that follow when a trainer has written into them directly."""

UPDATING: Final = re.compile(r"UpdateWeight|WeightUpdate")
"""Those of them that are taken to change weights which weft cannot read."""


def find_scheduler() -> Any:
    """Return the scheduler that is creating a storage backend; ``None`` if there is none among the callers."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_locals.get("self")
        if any(kind.__name__ == "Scheduler" for kind in type(caller).__mro__):
            return caller
        frame = frame.f_back
    return None


def drafter_of(scheduler: Any) -> Any:
    """Return the worker for speculative decoding, or ``None``. The second name is that of SGLang 1.0.1 and before."""
    return scheduler.spec_worker if hasattr(scheduler, "spec_worker") else scheduler.draft_worker


def runners_of(scheduler: Any) -> list[Any]:
    """Return the runners of the model and of its draft models."""
    workers = [worker for worker in (scheduler.tp_worker, drafter_of(scheduler)) if worker is not None]
    return [runner for worker in workers for _, runner in worker.weight_update_runners()]


class Observer:
    """The hooks in one rank's scheduler. They stay if weft turns off, so that all ranks go on giving requests the same keys."""

    def __init__(self, scheduler: Any, hooks: Hooks, ranks: Ranks, revision: str) -> None:
        self._scheduler = scheduler
        self._ranks = ranks
        self._started: MovableExperts | None = None
        self._namespaces = Namespaces(scheduler, ranks.nonce)
        self.on_request: Callable[[Any, str | None], None] | None = None
        """Gets each request, and its reason for not being shared. ``None`` while weft is off."""
        self.weights = Weights(self._checksum, revision, has_computed=scheduler.forward_ct > 0)
        hooks.add(scheduler, "_request_dispatcher", before=self._before_message)
        hooks.add(scheduler, "_add_request_to_queue", before=self._before_request)
        hooks.add(scheduler, "_prefetch_kvcache", before=self._before_request)
        hooks.add(scheduler, "run_batch", before=self._before_batch)
        hooks.add(scheduler.tree_cache, "reset", after=self.weights.empty_cache)

    def _checksum(self) -> str:
        models = [runner.model for runner in runners_of(self._scheduler)]
        if not self._scheduler.server_args.enable_eplb:
            return loaded.of_models(models)
        experts = {str(layer): tensors for layer, tensors in getattr(models[0], "routed_experts_weights_of_layer", {}).items()}
        if self._started is None:
            self._started = MovableExperts(loaded.tensors_of(models), experts, loaded.of_models(models))
            self._ranks.publish("experts", self._started.own)
        elif not self._started.are_only_moved(loaded.tensors_of(models), experts, self._experts_of_all_ranks):
            return loaded.of_models(models)
        return self._started.whole

    def _experts_of_all_ranks(self) -> list[str]:
        return [expert for of_rank in self._ranks.collect("experts", self._ranks.of_model) or () for expert in of_rank]

    def _before_message(self, *arguments: Any) -> None:
        for message in arguments:
            if getattr(message, "pp_probe", False):
                # Only later stages of a pipeline get this copy of a message.
                continue
            kind = type(message).__name__
            if NEEDS_IDLE.search(kind):
                end_transfers(self._scheduler)
            if kind == "FlushCacheReqInput" and not getattr(message, "timeout_s", None):
                self.weights.expect_flush()
            elif SUSPECT.match(kind):
                self.weights.suspect(updated=UPDATING.search(kind) is not None)

    def _before_request(self, *arguments: Any) -> None:
        request = next((argument for argument in arguments if hasattr(argument, "extra_key")), None)
        if request is None:
            message = "this SGLang does not queue its requests as weft expects, so their adapters are unknown"
            raise UnsupportedError(message)
        if getattr(request, "has_weft_key", False):
            return
        request.has_weft_key = True
        reason = self._namespaces.assign(request, self.weights.epoch)
        if on_request := self.on_request:
            updater = self._scheduler.weight_updater
            # To read weights whose memory is released would end the process.
            if not updater.offload_tags and getattr(updater, "_session", None) is None:
                self.weights.refresh()
            on_request(request, reason)

    def _before_batch(self, *_arguments: Any) -> None:
        if self.on_request:
            self.weights.refresh()
            self.weights.fill_cache()
