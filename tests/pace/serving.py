"""vLLM's engine core, the connector and a node, on the clock of a simulated device.

Python and the node's responses take no time on that clock.
"""

import contextlib
import json
import math
import tempfile
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import engine as classes

# isort: split
from node import PATIENCE, Node, await_that
from weft_kv import attachment, log_to_stderr
from weft_kv.vllm.scheduler import held_pages, lookups, speed
from weft_kv.vllm.worker import rank_orders
from weft_kv.vllm.worker.device import TURN_BYTES

from clock import ClockedThread
from copies import LateCopier, LateStreams
from device import CONTEXT_MAX, PAGE_BYTES, PAGE_TOKENS, Device, LateRank
from hosts import Host

STEP_TOKENS = 8192
RESPONSE_SECONDS = 0.25
"""Real time for which the clock stops until the node responds. A lookup that takes longer waits for a write-back."""


def patches(device: Device) -> list:
    clock, host = device.clock, device.host
    begin, stop, client = lookups.Lookups._begin, rank_orders.RankOrders.stop, attachment.Client  # noqa: SLF001
    scale = PAGE_BYTES / (PAGE_TOKENS * host.token_bytes / host.ranks)

    def begin_and_wait(*args):
        pending = begin(*args)
        pending.lookup.wait(RESPONSE_SECONDS)
        return pending

    def finish_and_stop(*args):
        clock.run_all()
        stop(*args)

    in_connector = {
        "connector.IDLE_WAIT": 0,
        "worker.device.PageCopier": partial(LateCopier, device),
        "worker.device.TURN_BYTES": int(TURN_BYTES * scale),
        "worker.device.handle_of": lambda event: event,
        "scheduler.held_pages.ORDER_SECONDS_MAX": math.inf,
        "scheduler.held_pages.SAVE_BYTES_PER_SECOND": held_pages.SAVE_BYTES_PER_SECOND * scale,
        "scheduler.held_pages.time": clock,
        "scheduler.lookups.LOOKUP_WAIT": 0,
        "scheduler.lookups.Lookups._begin": begin_and_wait,
        "scheduler.lookups.time": clock,
        "worker.pages.Streams": partial(LateStreams, device),
        "worker.rank_orders.RankOrders.stop": finish_and_stop,
        "worker.JobThread": lambda *_: ClockedThread(clock),
        "worker.LOOKUP_WAIT": RESPONSE_SECONDS,
        "worker.time": clock,
        "scheduler.write_backs.SAVE_BYTES_PER_SECOND": held_pages.SAVE_BYTES_PER_SECOND * scale,
        "scheduler.write_backs.time": clock,
    }
    return [
        *(mock.patch(f"weft_kv.vllm.{name}", value) for name, value in in_connector.items()),
        mock.patch.object(speed.Speed.__init__, "__defaults__", (clock.monotonic,)),
        mock.patch.object(attachment, "Client", lambda *args, **more: client(*args, **more | {"deadline": PATIENCE})),
        mock.patch.object(attachment, "log_to_stderr", lambda _: log_to_stderr("warn")),
        mock.patch("vllm.v1.worker.gpu.kv_connector.time", clock, create=True),
    ]


def executor(device: Device) -> type:
    class LateExecutor(classes.InThisProcess):
        def _init_executor(self) -> None:
            self.workers = [LateRank(self.vllm_config, device)]

        def execute_model(self, step, **_):
            self.future = SimpleNamespace(result=self.workers[0].launch(step), done=lambda: False)
            return self.future

        def sample_tokens(self, *_, **__):
            return self.future

    return LateExecutor


@contextlib.contextmanager
def serving(host: Host, memory: float, weft: dict | None, **vllm):
    """Yield an engine with its ``device``, and a ``node`` of ``memory`` times that size. ``weft``: its settings, if it is on."""
    device, pages = Device(host), host.device_tokens // PAGE_TOKENS
    settings = {
        "block_size": PAGE_TOKENS,
        "num_gpu_blocks_override": pages,
        "async_scheduling": True,
        "max_model_len": min(CONTEXT_MAX, (pages - 2) * PAGE_TOKENS),
        "max_num_batched_tokens": STEP_TOKENS // host.grain,
        "max_num_seqs": 256,
    }
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        model = classes.make_model(folder / "model")
        (model / "config.json").write_text(json.dumps(classes.CONFIG | {"max_position_embeddings": CONTEXT_MAX}))
        node = Node(folder / "node", f"{int(memory * pages) * PAGE_BYTES >> 10}KiB")
        stack.callback(node.stop)
        for patch in patches(device):
            stack.enter_context(patch)
        engine = classes.Engine(
            model, None if weft is None else node.engine("one", **weft), 0, executor(device), **settings | vllm
        )
        stack.callback(engine.stop)
        if weft is not None:
            halves = engine.core.scheduler.connector, engine.worker.connector.kv_connector
            await_that("both halves are attached", lambda: all(half.attached for half in halves))
            await_that("the node has all its memory", lambda: not node.is_populating())
        stack.enter_context(mock.patch.object(classes, "time", SimpleNamespace(sleep=lambda _: None)))
        engine.device, engine.node = device, node
        yield engine
