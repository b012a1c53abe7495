"""A real vLLM with weft gives the same answers as one without: across nodes, and when a daemon is killed or hangs.

Run by `make engines`: ENGINES_WEFT is the weft executable, and this interpreter has vLLM and the wheel installed. Three engines
run at once, with the same model with random weights: one without weft, and one attached to each node.
"""

import signal
import unittest

from fixture import ClusterFixture
from processes import Engine, await_that, connector

LONG = "A prefix is the run of block hashes from token 0. "
PROMPTS = [LONG * 6 + "First.", "Any doubt is a miss. " * 14 + "Second."]
LONGER = [PROMPTS[0] + "Any doubt is a miss. " * 8, PROMPTS[0] + "Equal hashes mean equal bytes. " * 6]
"""These begin with the same blocks as the first of PROMPTS, which are stored before."""
DEADLINES = {"deadline": 0.5, "load_deadline": 1.0}
BLOCK = 64


def tokens(results: list[dict]) -> list[list[int]]:
    return [result["tokens"] for result in results]


def loadable(result: dict, block: int = BLOCK) -> int:
    """Number of a prompt's tokens that weft can load: whole blocks, but at least one token is left to compute."""
    return (result["prompt_tokens"] - 1) // block * block


class Vllm(ClusterFixture, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        engines, cls.revision = [], cls.root / "revision"
        for name, node in (("plain", None), ("one", 1), ("two", 2)):
            more = DEADLINES | {"revision_file": str(cls.revision)}
            settings = connector(cls.cluster.engine(node, name) | more) if node else None
            engines.append(Engine(cls.root / "model", cls.root / f"{name}.log", settings))
            cls.addClassCleanup(engines[-1].stop)
        cls.plain, cls.one, cls.two = engines
        for engine in engines:
            engine.ready()
        cls.one.attached()
        cls.two.attached()

    def stored(self, engine: Engine, blocks: int) -> None:
        """Waits until the engine has stored this many blocks since its start, which it does in the background."""
        await_that(f"{blocks} blocks are stored", lambda: engine.ask({"counts": True}).get("stored", 0) >= blocks)

    def all_found(self, prompts: list[str], node: int = 2, **order) -> list[dict]:
        """Generates until whole prefixes are loaded: the index lists stored blocks within milliseconds."""
        engine = (self.one, self.two)[node - 1]

        def probe():
            results = engine.generate(prompts, forget=True, **order)
            return all(result["cached"] == loadable(result) for result in results) and results

        return await_that("whole prefixes are found", probe)

    def test_1_an_engine_loads_blocks_of_the_other_through_its_own_node(self):
        expected = self.plain.generate(PROMPTS)
        self.assertTrue(all(loadable(result) >= 2 * BLOCK for result in expected), "prompts of several blocks")
        before = self.one.generate(PROMPTS)
        self.assertEqual(tokens(before), tokens(expected))
        self.assertEqual([result["cached"] for result in before], [0, 0])
        self.stored(self.one, sum(loadable(result) // BLOCK for result in expected))

        fetched = self.cluster.metric(2, 'weft_node_loaded_blocks_total{source="peer"}')
        after = self.all_found(PROMPTS)
        self.assertEqual(tokens(after), tokens(expected))
        blocks = sum(loadable(result) // BLOCK for result in expected)
        self.assertGreaterEqual(
            self.cluster.metric(2, 'weft_node_loaded_blocks_total{source="peer"}') - fetched, blocks, "by a peer"
        )
        self.assertNotIn("failed", self.two.ask({"counts": True}))

    def test_2_another_salt_finds_nothing(self):
        results = self.two.generate(PROMPTS, salt="another tenant", forget=True)
        self.assertEqual([result["cached"] for result in results], [0, 0])

    def test_3_answers_are_right_without_a_daemon_and_engines_attach_again(self):
        prompts = [LONG * 7 + "Killed."]
        expected = self.plain.generate(prompts, tokens=120)
        self.one.tell({"generate": prompts, "tokens": 120, "pause": 30})
        self.assertEqual(self.one.hear(), {"paused": 30})
        self.cluster.kill_node(1)
        self.one.tell({})
        self.assertEqual(tokens(self.one.hear()["results"]), tokens(expected))

        # Without any daemon, with an empty cache.
        without = self.one.ask({"generate": PROMPTS, "tokens": 40, "forget": True})
        self.assertEqual(tokens(without["results"]), tokens(self.plain.generate(PROMPTS)))
        self.assertEqual([result["cached"] for result in without["results"]], [0, 0])

        self.cluster.start_again(1)
        self.one.attached()
        # The new daemon takes over the memory that its engine kept. Blocks that were computed in the meantime are
        # stored now.
        self.assertEqual(tokens(self.all_found(PROMPTS, node=1)), tokens(self.plain.generate(PROMPTS)))
        self.assertGreater(self.cluster.metric(1, 'weft_node_loaded_blocks_total{source="host"}'), 0)
        before = self.one.ask({"counts": True}).get("stored", 0)
        self.assertEqual(tokens(self.one.generate(prompts, tokens=120, forget=True)), tokens(expected))
        self.stored(self.one, before + 1)

    def test_4_a_daemon_that_hangs_costs_one_deadline(self):
        prompts = [LONG * 7 + "Hung."]
        expected = self.plain.generate(prompts)
        self.one.tell({"generate": [LONG * 6 + "Meanwhile."], "tokens": 120, "pause": 30})
        self.assertEqual(self.one.hear(), {"paused": 30})
        self.cluster.signal(1, signal.SIGSTOP)
        try:
            self.one.tell({})
            self.one.hear()
            first = self.one.ask({"generate": prompts, "tokens": 40})
            again = self.one.ask({"generate": PROMPTS, "tokens": 40, "forget": True})
        finally:
            self.cluster.signal(1, signal.SIGCONT)
        self.assertEqual(tokens(first["results"]), tokens(expected))
        self.assertEqual(tokens(again["results"]), tokens(self.plain.generate(PROMPTS)))
        print(f"hung: first token after {first['results'][0]['first']:.2f} s, then {again['results'][0]['first']:.2f} s")

        self.one.attached()
        self.assertEqual(tokens(self.all_found(PROMPTS, node=1)), tokens(self.plain.generate(PROMPTS)))

    def test_5_blocks_that_are_computed_after_a_failed_load_are_correct(self):
        expected = tokens(self.plain.generate(LONGER))
        self.assertEqual(tokens(self.two.generate(LONGER, fail=0, forget=True)), expected)
        self.assertGreater(self.two.ask({"counts": True})["failed"], 0)
        self.assertEqual(tokens(self.all_found(LONGER, node=1)), expected)

    def test_6_routers_find_blocks_of_changed_weights(self):
        def found() -> list[int]:
            return [self.cluster.found(prompt, self.root / "model") for prompt in PROMPTS]

        full = [result["prompt_tokens"] // BLOCK * BLOCK for result in self.all_found(PROMPTS, node=1)]
        self.assertEqual(found(), full)
        self.revision.write_text("step-1")
        for engine in (self.one, self.two):
            self.assertEqual(engine.ask({"updated": True}), {"cleared": True})
            # An engine names its weights when it next computes.
            engine.generate(["x"], tokens=1)
        await_that("blocks of the old weights are not looked for", lambda: found() == [0, 0])
        self.assertEqual([result["cached"] for result in self.one.generate(PROMPTS)], [0, 0])
        await_that("those of the new ones are found", lambda: found() == full)
        self.all_found(PROMPTS, node=2)

    def test_7_a_corrupted_byte_in_a_load_changes_the_answer(self):
        # Negative control of all tests above: the engine really uses the loaded blocks. This comes last, as it corrupts
        # the engine's loads.
        expected = tokens(self.plain.generate(PROMPTS))
        self.assertEqual(tokens(self.all_found(PROMPTS)), expected)
        self.assertNotEqual(tokens(self.two.generate(PROMPTS, spoil=0, forget=True)), expected)


if __name__ == "__main__":
    unittest.main(verbosity=2)
