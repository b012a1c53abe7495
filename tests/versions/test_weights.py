"""Weights that change while an engine runs: no block of other weights is ever read."""

import os
import random
import unittest
from unittest import mock

from vllm.v1.core.sched.interface import PauseState

from engine import BLOCK, Engine
from fixture import Fixture

PROMPT = list(range(1, 400))
LOADED = len(PROMPT) // 64 * 64
UPDATES = int(os.environ.get("UPDATES", "50"))
ENGINES = 3


def update(engine: Engine, weights: int) -> None:
    """As `/pause?mode=keep`, an update of the weights, and `/resume`."""
    scheduler = engine.core.scheduler
    scheduler.set_pause_state(PauseState.PAUSED_ALL)
    engine.finish()
    assert engine.core.reset_prefix_cache(reset_running_requests=True, reset_connector=True)
    engine.worker.weights = weights
    engine.core.resume_scheduler()


class Weights(Fixture):
    def test_blocks_of_other_weights_are_not_loaded(self):
        one, two = self.engine("one"), self.engine("two")
        self.cached(one, PROMPT)
        update(one, 1)
        self.assertEqual(self.cached(one, PROMPT), 0)
        one.core.reset_prefix_cache()
        self.assertEqual(self.cached(one, PROMPT), LOADED, "it loads its own blocks")
        self.assertEqual(self.cached(two, PROMPT), LOADED, "these weights have not changed")
        update(two, 1)
        self.assertEqual(self.cached(two, PROMPT), LOADED, "both have the same weights again")

    def test_a_cleared_cache_is_shared_again_under_the_text_of_a_file(self):
        revision = self.folder / "revision"
        one, two = (self.engine(name, revision_file=str(revision)) for name in ("one", "two"))
        self.cached(one, PROMPT)
        for text, shared in (("", 0), ("\ufeffrun-2\r\n", LOADED), ("run-2", 0)):
            revision.write_text(text)
            update(one, 0)
            update(two, 0)
            self.assertEqual([self.cached(engine, PROMPT) for engine in (one, two)], [0, shared])

    def test_calls_in_every_step_do_not_have_the_weights_read_in_every_step(self):
        one = self.engine("one")
        with (
            mock.patch("weft_kv.vllm.identity.weights.BURST_SECONDS", 0),
            mock.patch("weft_kv.vllm.identity.weights.TIME_SHARE", 1e-9),
            mock.patch.object(one.worker, "get_model", wraps=one.worker.get_model) as read,
        ):
            for _ in range(3):
                one.core.collective_rpc("unheard_of")
                one.core.reset_prefix_cache()
                self.assertEqual(self.cached(one, PROMPT), 0, "nothing is loaded while the weights are in doubt")
        self.assertEqual(read.call_count, 1)

    def test_a_cache_that_is_in_use_is_not_cleared(self):
        one = self.engine("one")
        name = one.add(PROMPT, 20)
        while not one.answers[name]:
            one.step()
        self.assertFalse(one.core.reset_prefix_cache(reset_connector=True))
        one.finish()
        stored = self.node.metric("weft_node_stored_blocks_total")
        # It begins with blocks of the old weights, which vLLM still has.
        self.assertEqual(self.cached(one, PROMPT + PROMPT), len(PROMPT) // BLOCK * BLOCK)
        self.assertEqual(self.node.metric("weft_node_stored_blocks_total"), stored)
        self.assertTrue(one.core.reset_prefix_cache(reset_connector=True))
        self.cached(one, PROMPT)
        self.assertGreater(self.node.metric("weft_node_stored_blocks_total"), stored)

    def test_engines_share_blocks_of_the_same_weights_through_many_updates(self):
        engines = [self.engine(f"e{number}") for number in range(ENGINES)]
        alone = self.start(None)
        chance = random.Random(0)
        hits = {"together": 0, "alone": 0}
        for weights in range(1, UPDATES + 1):
            beginning = chance.choices(range(500), k=256)
            prompts = [beginning + chance.choices(range(500), k=40) for _ in range(ENGINES)]
            for engine, prompt in zip(engines, prompts, strict=True):
                for where, each in (("together", engine), ("alone", alone)):
                    name = each.add(prompt, 1)
                    each.finish()
                    hits[where] += each.cached[name]
            # The update finds these requests half done.
            begun = [(engine, engine.add(prompts[0], 8)) for engine in engines]
            for engine, _ in begun:
                engine.step()
            for engine in (*engines, alone):
                update(engine, weights)
                # An update may clear the cache more than once.
                update(engine, weights)
            for engine, name in begun:
                engine.finish()
                self.assertEqual(len(engine.answers[name]), 8)
        wrong = sum(engine.worker.read["wrong"] for engine in engines)
        right = sum(engine.worker.read["right"] for engine in engines)
        share = hits["together"] / hits["alone"]
        print(f"{UPDATES} updates: {right} tokens read by {ENGINES} engines, {wrong} stale; {share:.1%} of one engine's hits")
        self.assertEqual(wrong, 0)
        self.assertGreaterEqual(share, 0.95)


if __name__ == "__main__":
    unittest.main(verbosity=2)
