"""Exact values for what tests/twins finds by chance, or allows within bounds."""

import signal
import threading
import time
import unittest
from unittest import mock

from weft_kv.vllm.worker.device import DeviceCopies
from weft_kv.vllm.worker.rank_orders import RankOrders

from engine import BLOCK, Engine
from fixture import Fixture
from node import PATIENCE, Node, await_that
from test_connector import LOADED, PROMPT

PATIENT = {"deadline": 3600.0, "load_deadline": 3600.0}
"""With these, an engine that waits for its node hangs."""
HITS = 'weft_node_loaded_tokens_total{model="tiny",source="host"}'


def generate(engine: Engine, prompts: list[list[int]], tokens: int = 4) -> int:
    """Step only until the responses are there. Returns the most pages that were in use."""
    names, until = [engine.add(prompt, tokens) for prompt in prompts], time.monotonic() + PATIENCE
    pool, most = engine.core.scheduler.kv_cache_manager.block_pool, 0
    while any(len(engine.answers[name]) < tokens for name in names):
        assert time.monotonic() < until, "requests hang"
        engine.step()
        most = max(most, pool.num_gpu_blocks - 1 - pool.get_num_free_blocks())
    assert not engine.worker.read["wrong"]
    return most


class HeldPages(Fixture):
    def stored(self, prompts=(PROMPT,), window: int = 0, **vllm) -> Engine:
        """Return an engine whose node has these prompts, and whose device is empty."""
        engine = self.engine("one", window, vllm, **PATIENT)
        generate(engine, prompts, 1)
        self.assertTrue(engine.core.reset_prefix_cache(), "a reset lets the saves finish")
        return engine

    def test_a_burst_loads_its_prefix_once(self):
        engine = self.stored()
        self.assertEqual(generate(engine, [[*PROMPT[:LOADED], at] for at in range(32)]), LOADED // BLOCK + 32)
        self.assertEqual(engine.worker.connector.kv_connector.counts["loaded"], LOADED // BLOCK)
        self.assertEqual(self.node.metric(HITS), LOADED)

    def test_a_request_waits_for_a_load_whose_first_block_the_device_has_got_meanwhile(self):
        engine = self.stored()
        may_copy, load = threading.Event(), DeviceCopies.load
        self.addCleanup(may_copy.set)
        self.enterContext(mock.patch.object(DeviceCopies, "load", lambda *args: may_copy.wait() and load(*args)))
        engine.add(PROMPT)
        await_that("it is being loaded", lambda: engine.step() or engine.core.scheduler.kv_holding_waiting)
        # This prompt is too short to load a block, so it is computed.
        engine.add(PROMPT[:64])
        engine.add(PROMPT)
        generate(engine, [PROMPT[:1]], 100)
        may_copy.set()
        engine.finish()
        self.assertEqual(engine.worker.connector.kv_connector.counts["loaded"], LOADED // BLOCK)

    def test_chats_with_windows_share_the_pages_of_their_system_prompt(self):
        chats = [PROMPT[:LOADED] + [at] * 129 for at in range(8)]
        engine = self.stored(chats, 64, num_gpu_blocks_override=1000)
        # Each has 9 pages of its own with full attention, and 5 for each of two layers with a window.
        self.assertLessEqual(generate(engine, chats, 15), LOADED // BLOCK + 8 * (9 + 2 * 5))
        self.assertEqual(list(engine.cached.values())[8:], [LOADED + 128] * 8)

    def test_a_burst_with_windows_loads_them_once(self):
        engine = self.stored(window=64, num_gpu_blocks_override=1000)
        generate(engine, [PROMPT[:LOADED] + [at] * 100 for at in range(8)])
        self.assertEqual(engine.worker.connector.kv_connector.counts["loaded"], (LOADED + 2 * 64) // BLOCK)

    def test_a_hit_on_the_device_does_not_wait_for_the_node(self):
        engine = self.engine("one", **PATIENT)
        self.cached(engine, PROMPT)
        self.cached(engine, PROMPT)
        self.assertEqual(self.node.metric(HITS), 0)
        self.node.hang()
        self.addCleanup(self.node.stop)
        generate(engine, [PROMPT])

    def test_what_only_the_device_has_is_saved_again(self):
        one, two = self.engine("one"), self.engine("two")
        with mock.patch.object(DeviceCopies, "store", return_value=[]):
            self.cached(one, PROMPT)
        self.cached(one, PROMPT + PROMPT)
        self.assertEqual(self.cached(two, PROMPT + PROMPT), 2 * LOADED)

    def test_hits_on_the_device_evict_nothing_from_a_full_node(self):
        self.node = Node(self.folder / "small", "2MiB")
        self.addCleanup(self.node.stop)
        engine = self.engine("one", vllm={"num_gpu_blocks_override": 2000}, **PATIENT)
        prompts = [[at, *PROMPT] for at in range(40)]
        for prompt in prompts * 2:
            self.cached(engine, prompt)
        self.assertEqual(self.node.metric("weft_node_stored_blocks_total"), 40 * LOADED // 64)

    def test_a_save_gives_its_pages_back_while_the_node_hangs_and_stores_nothing_wrong(self):
        one = self.engine("one", vllm={"num_gpu_blocks_override": 30, "max_model_len": 450}, **PATIENT)
        self.addCleanup(self.node.stop)
        store = DeviceCopies.store
        with mock.patch.object(DeviceCopies, "store", lambda *args: self.node.hang() or store(*args)):
            generate(one, [PROMPT], 1)
            await_that("the save waits for the node", self.node.hangs)
        name = one.add(PROMPT[::-1], skip_reading_prefix_cache=True)
        await_that("the next request has the pages", lambda: one.step() or one.answers[name])
        self.node.send_signal(signal.SIGCONT)
        one.finish()
        self.assertEqual(self.cached(one, PROMPT), 3 * BLOCK, "what is left on the device")

    def test_a_pause_takes_back_a_load_for_which_the_node_hangs(self):
        engine = self.stored()
        with mock.patch("weft_kv.vllm.worker.WorkerHalf.step_begins", lambda _, orders: orders.loads and self.node.hang()):
            name = engine.add(PROMPT)
            await_that("the load has begun", lambda: engine.step() or self.node.hangs())
        engine.core.sleep(1, "keep")
        self.node.send_signal(signal.SIGCONT)
        engine.core.wake_up()
        engine.finish()
        self.assertEqual((engine.cached[name], engine.worker.read["wrong"]), (LOADED, 0))

    def test_a_failed_load_is_a_miss_whatever_the_policy_for_other_connectors(self):
        self.stored()
        load = DeviceCopies.load
        for policy in ("fail", "recompute"):
            engine = self.start(self.node.engine(policy, **PATIENT) | {"kv_load_failure_policy": policy})
            self.await_attached(engine)
            with mock.patch.object(DeviceCopies, "load", lambda *args: iter([sum(load(*args)) - 2])):
                self.assertEqual(self.cached(engine, PROMPT), LOADED - 128)
            self.assertEqual(engine.core.scheduler.recompute_kv_load_failures, policy == "recompute")

    def test_a_failed_load_with_a_window_fails_completely(self):
        engine, load = self.stored(window=64), DeviceCopies.load
        with mock.patch.object(DeviceCopies, "load", lambda *args: iter([sum(load(*args)) - 1])):
            self.assertEqual(self.cached(engine, PROMPT), 0)

    def test_waiting_requests_keep_no_memory_of_a_node_that_is_gone(self):
        engine = self.stored(max_num_seqs=1)
        engine.add([7], 1000)
        request = engine.core.scheduler.requests[engine.step() or engine.add(PROMPT)]
        lookups = engine.core.scheduler.connector._scheduler.hits.lookups  # noqa: SLF001
        await_that("its blocks are pinned", lambda: self.node.metric(HITS))
        engine.step()
        self.assertTrue(lookups.may_hit(request))
        self.node.stop()
        await_that("the engine has noticed", lambda: not engine.core.scheduler.connector.attached)
        engine.step()
        self.assertFalse(lookups.may_hit(request))

    def test_a_prompt_that_exceeds_the_node_keeps_its_front(self):
        self.node = Node(self.folder / "small", "2MiB")
        self.addCleanup(self.node.stop)
        with mock.patch("engine.HEAD", 16):
            engine = self.stored([PROMPT * 10], max_model_len=4096, max_num_batched_tokens=256, num_gpu_blocks_override=300)
            self.assertEqual(self.cached(engine, PROMPT * 10), 64 * self.node.metric("weft_node_host_slots"))

    def test_an_order_whose_report_is_lost_ends(self):
        engine = self.stored()
        with (
            mock.patch.object(RankOrders, "take", return_value=[]),
            mock.patch("weft_kv.vllm.scheduler.held_pages.ORDER_SECONDS_MAX", 0.1),
        ):
            generate(engine, [PROMPT])

    def test_a_step_that_takes_minutes_ends_no_order(self):
        engine = self.engine("one")
        held = engine.core.scheduler.connector._scheduler.held  # noqa: SLF001
        engine.add(PROMPT, 1000)
        with mock.patch.object(RankOrders, "take", return_value=[]):
            await_that("a save is ordered", lambda: (engine.step(), held.is_busy)[1])
            with mock.patch("weft_kv.vllm.scheduler.held_pages.time", monotonic=lambda: time.monotonic() + 300):
                engine.step()
        self.assertTrue(held.is_busy)

    def test_copies_that_keep_failing_turn_weft_off(self):
        engine = self.engine("one")
        with mock.patch.object(DeviceCopies, "store", side_effect=RuntimeError("no device")), self.assertLogs("vllm.weft"):
            for first in range(10):
                self.cached(engine, [first, *PROMPT])
        await_that("the node shows it", lambda: "no device" in self.node.log.read_text())


if __name__ == "__main__":
    unittest.main(verbosity=2)
