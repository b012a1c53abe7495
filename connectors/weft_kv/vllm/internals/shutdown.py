"""Gives a ``vllm serve`` that is stopped the time to write back the blocks that only its device has.

Without ``--shutdown-timeout``, vLLM's server aborts its requests and kills the engine core at once (``v1/utils.py``, 0.31 to
0.36). With it, the core first finishes its requests. Each process has its own copy of that setting: weft raises the server's, so
that it waits, and leaves the core's at 0, so that requests end as they do without weft.
"""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

import asyncio
import functools
import os
import signal
import threading
from typing import Any, Final

EXIT_SECONDS: Final = 30
"""Longest that the server waits for its core, unless the user says otherwise: the default grace period of a pod."""

_EXTENDED: Final = "_WEFT_EXTENDED_SHUTDOWN"
"""Variable with the ID of the engine whose timeout is weft's. Its core inherits it. Daemons take `WEFT_…` for settings."""


def extend(config: Any) -> None:
    """Have the server with this configuration wait for its core."""
    if config.shutdown_timeout == 0:
        config.shutdown_timeout = EXIT_SECONDS
        os.environ[_EXTENDED] = config.kv_transfer_config.engine_id


def restore(config: Any) -> bool:
    """Give a core the timeout that the user has set. Returns whether its server has another."""
    # Data-parallel ranks append their numbers.
    is_extended = _EXTENDED in os.environ and bool(config.kv_transfer_config.engine_id.startswith(os.environ[_EXTENDED]))
    if is_extended:
        config.shutdown_timeout = 0
    return is_extended


def outlive_core(seconds: float) -> None:
    """If this is a worker process, have it put off a signal for so long: its core needs it for the write-back, and then ends it.

    Ctrl-C and systemd signal all processes of an engine at once. A second signal takes effect as it does without weft.
    """
    handler = signal.getsignal(signal.SIGTERM)
    if not seconds or not getattr(handler, "__qualname__", "").startswith("WorkerProc."):
        return

    def put_off(number: int, _frame: object) -> None:
        _handle_stops(handler)
        timer = threading.Timer(seconds, os.kill, (os.getpid(), number))
        timer.daemon = True
        timer.start()

    _handle_stops(put_off)


def handle_one_signal_at_a_time() -> None:
    """If this is the process of a core, have it ignore a signal that interrupts the handler of another.

    Ctrl-C and systemd signal the core, and its server does so, too. The handler of vLLM 0.31 to 0.36 takes a lock
    (``SignalCallback.trigger``), for which it would then wait for ever.
    """
    handler = signal.getsignal(signal.SIGTERM)
    if not callable(handler) or threading.current_thread() is not threading.main_thread():
        return
    handling = threading.Lock()

    def handle(number: int, frame: Any) -> None:
        if handling.acquire(blocking=False):
            try:
                handler(number, frame)
            finally:
                handling.release()

    _handle_stops(handle)


def _handle_stops(handler: Any) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, handler)


@functools.cache
def fail_unanswered_calls() -> None:
    """Have this server fail the calls that its core has not answered when that ends.

    vLLM 0.31 to 0.36 wait for them for ever, and so never exit. A router's ``/is_sleeping`` is such a call.
    """
    from vllm.v1.engine.core_client import AsyncMPClient, EngineDeadError  # noqa: PLC0415 - only servers need it

    start_reader = AsyncMPClient._ensure_output_queue_task  # noqa: SLF001 - it has no public name

    def fail(calls: dict[int, asyncio.Future[Any]], _reader: object) -> None:
        for call in calls.values():
            if not call.done():
                call.set_exception(EngineDeadError())

    def ensure_reader(client: Any) -> None:
        reader = client.resources.output_queue_task
        start_reader(client)
        if reader is None or reader.done():
            client.resources.output_queue_task.add_done_callback(functools.partial(fail, client.utility_results))

    AsyncMPClient._ensure_output_queue_task = ensure_reader  # noqa: SLF001
