"""vLLM's engine core, through which weft asks the ranks what they have loaded, and sees the calls that may change it.

vLLM passes it neither to connectors nor to tiers. But it creates both while the core starts, so the core is on the call stack.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import logging
import weakref
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from weft_kv.errors import logged
from weft_kv.vllm.internals import shutdown, versions
from weft_kv.vllm.internals.objects import Request

logger = logging.getLogger("vllm.weft")

T = TypeVar("T")


class UnsupportedError(Exception):
    """Weft cannot serve an engine with this configuration; the message says what it would take."""


class RankError(UnsupportedError):
    """A function has failed in a rank."""


class Core:
    """The engine core that is starting in this thread. It is not kept alive by this."""

    def __init__(self) -> None:
        frame = inspect.currentframe()
        while frame is not None and not _is_core(frame.f_locals.get("self")):
            frame = frame.f_back
        if frame is None:
            message = "weft was not created by vLLM's engine core, so it cannot see what the engine has loaded"
            raise UnsupportedError(message)
        self._core: Any = weakref.proxy(frame.f_locals["self"])
        self.config = self._core.vllm_config
        """The engine's ``VllmConfig``."""

    @property
    def scheduler(self) -> Any:  # noqa: ANN401 - vLLM has no types here
        """The engine's scheduler, once the engine has started."""
        return self._core.scheduler

    @property
    def has_started(self) -> bool:
        """Whether it has its scheduler. Raises ``ReferenceError`` once the engine is gone."""
        return hasattr(self._core, "scheduler")

    @property
    def requests(self) -> Mapping[str, Request]:
        """The requests that run or wait, by ID."""
        requests: Mapping[str, Request] = self.scheduler.requests
        return requests

    @property
    def running(self) -> Sequence[Request]:
        """The requests that the engine computes."""
        running: Sequence[Request] = self.scheduler.running
        return running

    @property
    def is_sleeping(self) -> bool:
        """Whether the memory of the weights may be unmapped."""
        return bool(self._core.model_executor.is_sleeping)

    @property
    def is_stopping(self) -> bool:
        """Whether this is a server that was asked to stop, and only finishes its requests."""
        return hasattr(self._core, "is_running") and not self._core.is_running()

    def on_ranks(self, function: Callable[..., T], *args: object) -> list[T]:
        """Return ``function(worker, *args)`` of each rank, after the steps that are queued. Raises ``RankError``."""
        results: list[T] = self._core.model_executor.collective_rpc(_in_rank, args=(function, *args))
        if reasons := {result.reason for result in results if isinstance(result, _Failure)}:
            raise RankError("; ".join(sorted(reasons)))
        return results

    def observe_calls(self, called: Callable[[str], None]) -> None:
        """Report the name of each method that others call in the ranks; that of a function is empty."""

        def collective_rpc(call: Callable[..., object], *args: object, **kwargs: object) -> object:
            method = args[0] if args else kwargs.get("method")
            if method is not _in_rank:
                called(method if isinstance(method, str) else "")
            return call(*args, **kwargs)

        _wrap(self._core.model_executor, "collective_rpc", collective_rpc)

    def observe_resets(self, ended: Callable[[bool], None]) -> None:
        """Report each reset of the engine's prefix cache, and whether it has succeeded."""

        def reset_prefix_cache(call: Callable[..., object], *args: object, **kwargs: object) -> object:
            succeeded: object = False
            try:
                succeeded = call(*args, **kwargs)
            finally:
                ended(succeeded is True)
            return succeeded

        _wrap(self._core, "reset_prefix_cache", reset_prefix_cache)

    def observe_pauses(self, resets: Callable[[bool], None]) -> None:
        """Report when a pause or a sleep begins to reset the engine's caches, and when that has ended."""

        def reset_caches(call: Callable[..., object], *args: object, **kwargs: object) -> object:
            resets(True)  # noqa: FBT003 - a callback
            try:
                return call(*args, **kwargs)
            finally:
                resets(False)  # noqa: FBT003

        _wrap(self._core, "_reset_caches", reset_caches)

    def before_standstill(self, prepare: Callable[[], None]) -> None:
        """Call a function before a pause or a sleep takes effect, and before each reset that no running request prevents."""

        def reset_prefix_cache(call: Callable[..., object], *args: object, **kwargs: object) -> object:
            if not self.running or (args[0] if args else kwargs.get("reset_running_requests")):
                prepare()
            return call(*args, **kwargs)

        _wrap(self._core, "reset_prefix_cache", reset_prefix_cache)
        _precede(self._core, "_finish_pause", prepare)

    def before_exit(self, prepare: Callable[[], None], *, fails_requests: bool) -> None:
        """Call a function before a server that was asked to stop ends its ranks.

        ``fails_requests``: its frontend first learns that the core is gone, as if that had been killed. Otherwise it would pass
        its health checks meanwhile, and accept requests, which in vLLM 0.32 then hang.
        """

        def run_busy_loop(run: Callable[..., object], *args: object, **kwargs: object) -> object:
            with logged(logger, "two signals at once may keep the engine from writing back"):
                shutdown.handle_one_signal_at_a_time()
            try:
                return run(*args, **kwargs)
            except SystemExit:
                if fails_requests and self.is_stopping:
                    logger.info("weft: writing back before the engine stops. Its server now reports it as dead")
                    with logged(logger, "requests that arrive while the engine stops may hang"):
                        self._core._send_engine_dead()  # noqa: SLF001 - it has no public name
                with logged(logger, "the blocks that only the device has are lost"):
                    prepare()
                    logger.info("weft: the write-back has ended")
                raise

        # After its loop, a second signal kills the core: that of its server, if the first one went to the whole process group.
        if hasattr(self._core, "run_busy_loop"):
            _wrap(self._core, "run_busy_loop", run_busy_loop)

    def free_pages_at_once(self) -> None:
        """Otherwise, with any connector, vLLM keeps freed pages while a step is queued, and cannot reset its cache."""
        self.scheduler.defer_block_free = False

    def wake(self) -> None:
        """Have an idle server look for work. Safe from any thread. An engine without a loop only steps for its caller."""
        with contextlib.suppress(AttributeError, ReferenceError):
            self._core.input_queue.put_nowait((importlib.import_module("vllm.v1.engine").EngineCoreRequestType.WAKEUP, None))

    def before_steps(self, prepare: Callable[[], None]) -> None:
        """Call a function before each further step is scheduled."""
        _precede(self.scheduler, "schedule", prepare)

    def end_steps_at_branches(self) -> None:
        """End a step where a request leaves an earlier prompt (``keep_tail``). vLLM does that only for recurrent models."""

        def clip(call: Callable[..., object], request: Request, computed: int, count: int) -> object:
            to_branch = request.shared_prefix_boundary - computed
            return call(request, computed, to_branch if 0 < to_branch < count else count)

        if self.config.scheduler_config.enable_chunked_prefill:
            _wrap(self.scheduler, versions.clip_of(self.scheduler), clip)

    def before_resets(self, prepare: Callable[[], None]) -> None:
        """Call a function before each reset of the prefix cache, even one that running requests will prevent."""
        _precede(self._core, "reset_prefix_cache", prepare)

    def before_requests(self, prepare: Callable[[Any], None]) -> None:
        """Pass each further request to a function, before the scheduler and its connectors see it."""

        def add_request(call: Callable[..., object], request: object, *args: object, **kwargs: object) -> object:
            prepare(request)
            return call(request, *args, **kwargs)

        _wrap(self._core, "add_request", add_request)


@dataclass(frozen=True, slots=True)
class _Failure:
    reason: str


def _in_rank(worker: object, function: Callable[..., T], *args: object) -> T | _Failure:
    """Call a function. An exception in one rank would leave the responses of the others in the executor's queues."""
    try:
        return function(worker, *args)
    except UnsupportedError as error:
        return _Failure(str(error))
    except Exception as error:
        logger.warning("weft: %s failed", function.__name__, exc_info=error)
        return _Failure(f"{function.__name__} failed ({type(error).__name__}: {error})")


def _is_core(candidate: object) -> bool:
    return any(base.__name__ == "EngineCore" for base in type(candidate).__mro__)


def _wrap(owner: object, name: str, wrapper: Callable[..., object]) -> None:
    """Replace a method of an object. ``wrapper`` gets that method, and then its arguments."""
    original = _weakly(getattr(owner, name))

    def wrapped(*args: object, **kwargs: object) -> object:
        return wrapper(original(), *args, **kwargs)

    # vLLM converts the arguments of remote calls by the signature.
    wrapped.__signature__ = inspect.signature(original())  # type: ignore[attr-defined]
    setattr(owner, name, wrapped)


def _precede(owner: object, name: str, prepare: Callable[[], None]) -> None:
    def prepared(call: Callable[..., object], *args: object, **kwargs: object) -> object:
        prepare()
        return call(*args, **kwargs)

    _wrap(owner, name, prepared)


def _weakly(method: Callable[..., Any]) -> Callable[[], Any]:
    """Refer to a method without a cycle, which would keep a deleted engine's memory allocated."""
    return weakref.WeakMethod(method) if inspect.ismethod(method) else lambda: method
