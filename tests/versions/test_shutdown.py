"""A server whose core ends leaves no caller waiting, and a worker outlives one signal, for a limited time."""

import asyncio
import signal
import threading
import time
import unittest

import zmq.asyncio
from vllm.v1.engine.core import EngineCoreProc
from vllm.v1.engine.core_client import AsyncMPClient, BackgroundResources, EngineDeadError
from vllm.v1.engine.utils import SignalCallback
from vllm.v1.executor.multiproc_executor import WorkerProc
from weft_kv.vllm.internals import shutdown


class Server(unittest.IsolatedAsyncioTestCase):
    async def test_a_call_fails_if_the_core_ends_without_answering(self):
        shutdown.fail_unanswered_calls()
        context = self.enterContext(zmq.asyncio.Context())
        core, outputs = (self.enterContext(context.socket(zmq.PAIR)) for _ in range(2))
        core.bind("inproc://core")
        outputs.connect("inproc://core")
        call = asyncio.get_running_loop().create_future()
        client = object.__new__(AsyncMPClient)
        client.resources = BackgroundResources(ctx=context, output_socket=outputs)
        client.decoder, client.outputs_queue, client.utility_results = None, asyncio.Queue(), {1: call}
        await core.send(EngineCoreProc.ENGINE_CORE_DEAD)
        with self.assertRaises(EngineDeadError):
            await client.get_output_async()
        with self.assertRaises(EngineDeadError):
            await asyncio.wait_for(call, 60)


class Core(unittest.TestCase):
    def test_a_signal_within_the_handler_of_another_does_not_wait_for_its_lock(self):
        woken = threading.Event()
        callback = SignalCallback(woken.set)
        lock = callback._event._cond  # noqa: SLF001

        def handler(*_args):
            self.assertTrue(lock.acquire(blocking=False), "the core would hang here")
            try:
                signal.raise_signal(signal.SIGTERM)
            finally:
                lock.release()
            callback.trigger()

        for number in (signal.SIGTERM, signal.SIGINT):
            self.addCleanup(signal.signal, number, signal.signal(number, handler))
        shutdown.handle_one_signal_at_a_time()
        signal.raise_signal(signal.SIGTERM)
        self.assertTrue(woken.wait(60))


class Worker(unittest.TestCase):
    def setUp(self):
        def handler(*_args):
            raise SystemExit

        self.assertIn("signal_handler", WorkerProc.worker_main.__code__.co_varnames)
        handler.__qualname__ = f"{WorkerProc.worker_main.__qualname__}.<locals>.signal_handler"
        for number in (signal.SIGTERM, signal.SIGINT):
            self.addCleanup(signal.signal, number, signal.signal(number, handler))

    def test_a_signal_takes_effect_when_the_time_is_up(self):
        shutdown.outlive_core(1)
        signal.raise_signal(signal.SIGTERM)
        with self.assertRaises(SystemExit):
            time.sleep(60)

    def test_a_second_signal_takes_effect_at_once(self):
        shutdown.outlive_core(86400)
        signal.raise_signal(signal.SIGINT)
        with self.assertRaises(SystemExit):
            signal.raise_signal(signal.SIGINT)
