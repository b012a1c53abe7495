"""What goes wrong around an engine in this process: its node is slow, killed or full, and weft's hooks raise."""

import contextlib
import os
import random
import signal
import threading
import time
from unittest import mock

from node import Node, await_that
from weft_kv import Client, attachment

HOOKS = """on_new_request get_num_new_matched_tokens update_state_after_alloc build_connector_meta update_connector_output
take_events request_finished has_pending_push_work has_pending_block_frees bind_connector_metadata start_load_kv wait_for_save
get_transfer_results build_connector_worker_meta""".split()  # noqa: SIM905


class Faults(contextlib.ExitStack):
    """Has to be entered before the engine starts. A fault of the node lasts until the next one."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node
        self._present = self.enter_context(contextlib.ExitStack())
        self._clients = self.enter_context(mock.patch.object(attachment, "Client", wraps=Client))
        self.is_calm = True
        """Whether the node has had no fault yet."""
        self.has_raised = False

    def heal(self) -> None:
        self._present.close()

    def hang(self) -> None:
        self._begin(lambda: self._node.send_signal(signal.SIGCONT))
        self._node.send_signal(signal.SIGSTOP)

    def stutter(self) -> None:
        """The node answers late, but within all deadlines."""
        is_over = threading.Event()

        def stop_and_go() -> None:
            while not is_over.wait(0.002):
                self._node.send_signal(signal.SIGSTOP)
                is_over.wait(0.04)
                self._node.send_signal(signal.SIGCONT)

        thread = threading.Thread(target=stop_and_go)
        self._begin(lambda: (is_over.set(), thread.join()))
        thread.start()

    def kill(self) -> None:
        self._begin(self._node.start)
        self._node.stop()

    def fill(self) -> None:
        """Another engine pins all of the node's memory."""
        pins = []
        self._begin(pins.clear)
        socket, contract = self._clients.call_args.args
        other = Client(socket, contract, endpoint="other", url="http://127.0.0.1:1")
        self._present.callback(other.close)
        # A restarted node may have no memory for it yet.
        until = time.monotonic() + 1
        while not other.attached and time.monotonic() < until:
            time.sleep(0.005)
        for _ in range(64):
            blocks = [os.urandom(32) for _ in range(32)]
            if not other.store(blocks, bytes(32 * contract.rank_bytes(0))).stored:
                break
            pins.append(other.lookup(blocks, 1.0))
            pins[-1].wait(1.0)

    def crowd(self, ranks: int = 1) -> None:
        """For good, another engine with a huge device has filled the node: it drops all that this engine's device has."""
        socket, contract = self._clients.call_args.args
        others = [
            Client(socket, contract, endpoint="crowd", url="http://127.0.0.1:1", rank=rank or None, device_blocks=1 << 20)
            for rank in range(ranks)
        ]
        for other in others:
            self.callback(other.close)
        await_that("it is attached", lambda: all(other.attached for other in others) and not self._node.is_populating())
        while not self._node.metric("weft_node_evicted_blocks_total"):
            blocks = [os.urandom(32) for _ in range(128)]
            for rank, other in enumerate(others):
                other.store(blocks, bytes(len(blocks) * contract.rank_bytes(rank)))

    def slow_copies(self) -> None:
        """Loads and saves take several steps, as large ones do."""
        from weft_kv.vllm.worker import WorkerHalf  # noqa: PLC0415 - SGLang has no use for it

        copies = WorkerHalf._copies  # noqa: SLF001
        patch = mock.patch.object(WorkerHalf, "_copies", lambda *args: (time.sleep(0.01), copies(*args))[1])
        self._begin(patch.stop)
        patch.start()

    def break_hook(self, seed: float) -> None:
        """One of the connector's hooks raises, before its work or after it, once or from now on."""
        from weft_kv.vllm.connector import WeftConnector  # noqa: PLC0415

        chance = random.Random(seed)
        guard = getattr(WeftConnector, chance.choice(HOOKS))
        (cell,) = (cell for cell in guard.__closure__ if cell.cell_contents is guard.__wrapped__)
        is_late, is_lasting = chance.random() < 0.5, chance.random() < 0.5

        def broken(*args, **kwargs):
            self.has_raised = True
            if not is_lasting:
                cell.cell_contents = guard.__wrapped__
            if is_late:
                guard.__wrapped__(*args, **kwargs)
            raise RuntimeError(f"injected into {guard.__name__}")

        cell.cell_contents = broken
        self.callback(setattr, cell, "cell_contents", guard.__wrapped__)

    def _begin(self, undo) -> None:
        self.heal()
        self.is_calm = False
        self._present.callback(undo)
