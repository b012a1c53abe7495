"""Whichever part of giving pages back fails, the engine gets all of them, and the log says what has failed."""

import signal
from unittest import mock

from weft_kv.vllm.worker.device import DeviceCopies

from fixture import Fixture
from node import await_that
from test_held_pages import PATIENT, generate
from test_write_back import DEVICE, prompt

PARTS = """worker.rank_orders.RankOrders.stop worker.WorkerHalf.save verification.probes.Probes.abort_all
scheduler.lookups.Lookups.release_all scheduler.write_backs.WriteBacks.order_all scheduler.backed_blocks.BackedBlocks._withdraw
scheduler.held_pages.HeldPages.record""".split()  # noqa: SIM905


def broken(*_args, **_kwargs):
    raise KeyError("injected")


class TurningOff(Fixture):
    memory = "2MiB"

    def test_a_reset_succeeds_whatever_fails_in_it(self):
        for number, part in enumerate(PARTS):
            with self.subTest(part):
                engine = self.engine(f"e{number}", 0, DEVICE)
                for at in range(4):
                    self.cached(engine, prompt(10 * number + at))
                generate(engine, [prompt(10 * number + 9)], 1)
                with mock.patch(f"weft_kv.vllm.{part}", broken), self.assertLogs("vllm.weft") as logs:
                    self.assertTrue(engine.core.reset_prefix_cache())
                    generate(engine, [prompt(0)])
                self.assertRegex("".join(logs.output), "weft is off.*injected")
                self.assertEqual(engine.core.scheduler.kv_cache_manager.usage, 0)
                engine.stop()

    def test_a_save_that_could_not_be_stopped_reads_no_page_that_is_reused(self):
        one = self.engine("one", vllm={"num_gpu_blocks_override": 45, "max_model_len": 700}, **PATIENT)
        self.addCleanup(self.node.stop)
        store = DeviceCopies.store
        with mock.patch.object(DeviceCopies, "store", lambda *args: self.node.hang() or store(*args)):
            generate(one, [prompt(1)], 1)
            await_that("the save waits for the node", self.node.hangs)
        with mock.patch.object(one.worker, "weft_rank", None), self.assertLogs("vllm.weft"):
            self.assertTrue(one.core.reset_prefix_cache())
        generate(one, [prompt(2)])
        self.node.send_signal(signal.SIGCONT)
        self.assertEqual(self.cached(self.engine("two"), prompt(1)), 0)
