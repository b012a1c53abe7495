"""The connector with the classes of one version of vLLM, called in the order of that version."""

import unittest
from unittest import mock

from engine import BLOCK
from fixture import Fixture
from node import await_that

PROMPT = list(range(1, 400))
LOADED = len(PROMPT) // 64 * 64
"""Tokens of the prompt in whole blocks of weft."""


class Connector(Fixture):
    def test_engines_share_blocks(self):
        for window in (0, 64):
            with self.subTest(window=window):
                one, two = (self.engine(f"{name}-{window}", window, revision=f"window-{window}") for name in ("one", "two"))
                self.assertEqual(len(one.worker.groups) > 1, window > 0)
                self.assertEqual(self.cached(one, PROMPT), 0)
                self.assertEqual(self.cached(two, PROMPT), LOADED)
                self.assertEqual(one.answers["r1"], two.answers["r1"])
                self.assertEqual(self.cached(two, PROMPT, cache_salt="another tenant"), 0)
        self.assertEqual(self.node.metric("weft_node_off_engines"), 0)

    def test_a_request_that_skips_caches_loads_nothing(self):
        one, two = self.engine("one"), self.engine("two")
        self.cached(one, PROMPT)
        self.assertEqual(self.cached(two, PROMPT, skip_reading_prefix_cache=True), 0)
        self.assertEqual(self.cached(two, PROMPT[:200]), 192 // BLOCK * BLOCK)

    def test_requests_without_a_salt_can_be_ignored(self):
        one, two = self.engine("one", require_salt=True), self.engine("two")
        for salt, loaded in ((None, 0), ("s", LOADED)):
            self.assertEqual([self.cached(engine, PROMPT, cache_salt=salt) for engine in (one, two)], [0, loaded])

    def test_an_engine_sleeps_and_wakes(self):
        one = self.engine("one")
        self.cached(one, PROMPT)
        one.core.sleep(1)
        one.core.wake_up()
        self.assertEqual(self.cached(one, PROMPT), LOADED)
        one.core.sleep(2)
        one.worker.weights = 1
        one.core.wake_up()
        self.assertEqual(self.cached(one, PROMPT), 0)
        one.core.reset_prefix_cache()
        self.assertEqual(self.cached(one, PROMPT), LOADED)

    def test_an_engine_runs_on_without_its_node(self):
        one = self.engine("one")
        self.cached(one, PROMPT)
        one.core.reset_prefix_cache()
        name = one.add(PROMPT)
        self.node.stop()
        one.finish()
        self.assertEqual((len(one.answers[name]), one.worker.read["wrong"]), (4, 0))

    def test_a_fault_turns_weft_off_and_operators_see_it(self):
        one = self.engine("one")
        with mock.patch("weft_kv.vllm.scheduler.hits.may_load", side_effect=AttributeError("no attribute 'renamed'")):
            self.assertEqual(self.cached(one, PROMPT), 0)
        await_that("the node shows it", lambda: self.node.metric("weft_node_off_engines") == 1)
        self.assertRegex(self.node.log.read_text(), "endpoint=one reason=.*no attribute 'renamed'.*weft is tested with vLLM 0")


if __name__ == "__main__":
    unittest.main(verbosity=2)
