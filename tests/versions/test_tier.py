"""The tier below vLLM's own offloading, with the classes of one version of vLLM. A substitute copies between device and host."""

import sys
import unittest
from pathlib import Path
from unittest import mock

from engine import BLOCK
from fixture import Fixture
from node import await_that

sys.path.append(str(Path(__file__).parents[1] / "engines"))
PROMPT = list(range(1, 400))
LOADED = len(PROMPT) // BLOCK * BLOCK


class Tier(Fixture):
    def tier(self, name: str, **settings):
        """Start an engine whose host memory has few chunks, with weft below it."""
        engine = self.start(self.node.tier(name, **settings))
        (tier,) = engine.core.scheduler.connector.connector_scheduler.manager.secondary_tiers
        await_that("the tier is attached", lambda: tier.attached)
        return engine

    def test_engines_share_chunks_until_their_weights_change(self):
        one, two = self.tier("one"), self.tier("two")
        self.assertEqual(self.cached(one, PROMPT), 0)
        self.assertEqual(self.cached(two, PROMPT), LOADED)
        self.assertEqual(one.answers["r1"], two.answers["r1"])

        self.assertTrue(two.core.reset_prefix_cache(reset_connector=True))
        two.worker.weights = 1
        self.assertEqual(self.cached(two, PROMPT), 0)
        self.assertTrue(one.core.reset_prefix_cache())
        self.assertEqual(self.cached(one, PROMPT), LOADED)

    def test_requests_without_a_salt_can_be_ignored(self):
        one, two = self.tier("one", require_salt=True), self.tier("two")
        for salt, loaded in ((None, 0), ("s", LOADED)):
            self.assertEqual([self.cached(engine, PROMPT, cache_salt=salt) for engine in (one, two)], [0, loaded])

    def test_chunks_are_verified(self):
        one, two = self.tier("one"), self.tier("two", verify_share=1)
        self.assertEqual([self.cached(engine, PROMPT) for engine in (one, two)], [0, 0])
        await_that("all are compared", lambda: self.node.metric("weft_node_verified_tokens_total") == LOADED)

    def test_weft_is_off_with_a_rank_on_another_host(self):
        with mock.patch("weft_kv.vllm.offloading.contract._host", lambda *_: "another"):
            engine = self.start(self.node.tier("one"))
        self.assertEqual(self.cached(engine, PROMPT), 0)
        await_that("the node shows it", lambda: "several hosts" in self.node.log.read_text())
        self.assertEqual(self.node.metric("weft_node_stored_blocks_total"), 0)


if __name__ == "__main__":
    unittest.main(verbosity=2)
