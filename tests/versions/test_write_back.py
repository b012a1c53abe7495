"""Host memory adds to the device: the node drops what vLLM has, and gets it back before vLLM does."""

import random
import sys
import time
from unittest import mock

from vllm.v1.engine.core import EngineCore
from weft_kv.vllm.worker.device import DeviceCopies

from fixture import Fixture
from node import await_that

TOKENS = 640
"""That can be cached of a prompt. Device and node have room for 17 prompts each."""
DEVICE = {"num_gpu_blocks_override": 682, "max_num_batched_tokens": 512}


def prompt(number: int) -> list[int]:
    """All have the same system prompt, which ends within a block."""
    return [7] * 40 + random.Random(number).choices(range(500), k=TOKENS + 1 - 40)


class WriteBack(Fixture):
    memory = "2MiB"

    def filled(self, prompts: int = 26, **settings):
        engine = self.engine("first", 0, DEVICE, **settings)
        await_that("the node has all its memory", lambda: not self.node.is_populating())
        self.assertEqual(self.hits(engine, range(prompts)), 0)
        return engine

    def hits(self, engine, numbers) -> int:
        return sum(self.cached(engine, prompt(number)) == TOKENS for number in numbers)

    def test_prompts_hit_that_fit_only_into_both_together(self):
        engine = self.filled()
        self.assertEqual(self.hits(engine, [*range(26), *range(26)]), 52)
        self.assertEqual(self.node.metric("weft_node_missed_write_backs_total"), 0)

    def test_without_write_backs_memory_mirrors_the_device(self):
        self.assertLess(self.hits(self.filled(write_back=False), range(26)), 17)
        self.assertEqual(self.node.metric("weft_node_dropped_copies_total"), 0)

    def test_requests_that_arrive_together_lose_nothing(self):
        engine = self.filled(24)
        for first in [*range(0, 24, 4)] * 2:
            names = [engine.add(prompt(number)) for number in range(first, first + 4)]
            engine.finish()
            self.assertEqual([engine.cached[name] for name in names], [TOKENS] * 4)
        self.assertEqual(engine.worker.read["wrong"], 0)

    def test_requests_that_need_the_pages_of_each_others_hits_do_not_wait_for_each_other(self):
        engine = self.filled(deadline=600)
        names = [engine.add(prompt(number) + [9] * 370) for number in range(8, 26)]
        await_that("all have begun", lambda: [engine.step() for _ in range(20)] and all(map(engine.answers.get, names)))
        self.assertEqual(engine.worker.read["wrong"], 0)

    def test_an_idle_engine_gives_another_one_what_only_its_device_has(self):
        first, second = self.filled(), self.engine("second")
        name = second.add(prompt(14))
        while name not in second.cached:
            second.step()
            first.finish()
        self.assertEqual((second.cached[name], second.worker.read["wrong"]), (TOKENS, 0))
        self.assertGreater(self.node.metric("weft_node_recalled_blocks_total"), 0)

    def test_blocks_are_verified_that_only_the_device_has(self):
        engine = self.filled(verify_share=0.005)
        for other in range(1, 9):
            self.assertEqual(self.hits(engine, [0]), 1)
            # Its saves take the slots of the loaded prompt.
            self.cached(engine, prompt(100 + other))
        self.assertEqual(self.node.metric('weft_node_verifications_total{result="match"}'), 1)

    def test_a_reset_of_the_device_keeps_the_latest_prompts(self):
        engine = self.filled()
        self.assertTrue(engine.core.reset_prefix_cache())
        self.assertEqual(self.hits(engine, range(25, 11, -1)), 14)

    def test_a_stop_keeps_the_latest_prompts_however_long_that_takes(self):
        self.enterContext(mock.patch.object(EngineCore, "run_busy_loop", lambda _: sys.exit(), create=True))
        engine, store = self.filled(), DeviceCopies.store
        self.assertEqual(engine.core.vllm_config.shutdown_timeout, 0, "requests are aborted, as without weft")
        with (
            mock.patch.object(DeviceCopies, "store", lambda *args: time.sleep(2) or store(*args)),
            self.assertRaises(SystemExit),
        ):
            engine.core.run_busy_loop()
        engine.stop()
        self.assertEqual(self.hits(self.engine("second", 0, DEVICE), range(25, 11, -1)), 14)

    def test_an_engine_that_is_killed_while_it_drains_has_written_back(self):
        engine = self.filled()
        engine.core.is_running = lambda: False
        self.cached(engine, [1])
        engine.stop()
        self.assertEqual(self.hits(self.engine("second", 0, DEVICE), range(25, 11, -1)), 14)

    def test_what_other_weights_have_computed_is_not_written_back_under_old_names(self):
        engine = self.filled()
        engine.worker.weights = 1
        self.assertTrue(engine.core.reset_prefix_cache(reset_connector=True))
        self.assertEqual(self.hits(engine, range(25, 5, -1)), 0)
        engine.stop()
        # Checks everything that it loads.
        self.hits(self.engine("second"), range(26))

    def test_requests_go_on_while_the_node_hangs(self):
        engine = self.filled(deadline=0.2, load_deadline=0.2)
        self.node.hang()
        self.assertEqual(self.hits(engine, range(30, 50)), 0)
        self.assertEqual(engine.core.scheduler.kv_cache_manager.block_pool.get_num_free_blocks(), 681)
