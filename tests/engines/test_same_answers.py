"""A real model gives the same tokens without weft, and with blocks from everywhere that weft keeps them.

Run by `make engines`, like test_vllm.py. The model computes in float32 and always takes the likeliest token.
"""

import os
import tempfile
import unittest
from pathlib import Path

import test_real_model
from processes import Cluster, Engine, await_that, connector

PROMPTS = [
    f"{test_real_model.RULES}\n{question}"
    for question in ("When is the reading room open?", "How long may a film be kept?", "What does a late book cost?")
]
TOKENS = 30
ONE_THREAD = {"VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": "1"}
"""Threads that share busy cores would wait for each other."""
BLOCK = 64


class SameAnswers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.model = test_real_model.download()
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.root = Path(folder.name)
        # Memory for eight blocks, so that others move to the disk.
        cls.cluster = Cluster(os.environ["ENGINES_WEFT"], cls.root / "cluster", contract_memory="24MiB")
        cls.addClassCleanup(cls.cluster.stop)
        cls.cluster.configure(1, f'[disk]\npath = "{cls.root}/disk"\nsize = "4GiB"\nadmission = "all"')
        plain = cls.engine("plain", None)
        cls.expected = cls.tokens(plain.generate(PROMPTS, tokens=TOKENS))
        plain.stop()

    @classmethod
    def engine(cls, name: str, node: int | None) -> Engine:
        settings = {"dtype": "float32"} | (connector(cls.cluster.engine(node, name)) if node else {})
        engine = Engine(Path(cls.model), cls.root / f"{name}.log", settings, environment=ONE_THREAD)
        cls.addClassCleanup(engine.stop)
        engine.ready()
        if node:
            engine.attached()
        return engine

    @staticmethod
    def tokens(results: list[dict]) -> list[list[int]]:
        return [result["tokens"] for result in results]

    def loaded(self, engine: Engine, node: int, source: str) -> None:
        """Answers from blocks of this source. The engine repeats its prompts until all of them are found."""
        name = f'weft_node_loaded_blocks_total{{source="{source}"}}'
        before = self.cluster.metric(node, name)

        def probe() -> bool:
            results = engine.generate(PROMPTS, tokens=TOKENS, forget=True)
            self.assertEqual(self.tokens(results), self.expected, source)
            return all(result["cached"] >= (result["prompt_tokens"] - 1) // BLOCK * BLOCK for result in results)

        await_that("whole prefixes are found", probe)
        self.assertGreater(self.cluster.metric(node, name), before)

    def test_same_tokens_wherever_blocks_come_from(self):
        one = self.engine("one", 1)
        cold = one.generate(PROMPTS, tokens=TOKENS)
        self.assertEqual((self.tokens(cold), cold[0]["cached"]), (self.expected, 0))
        self.loaded(one, 1, "host")
        two = self.engine("two", 2)
        self.loaded(two, 2, "peer")
        two.stop()

        others = [f"{number}. {test_real_model.RULES}" for number in range(4)]
        one.generate(others, tokens=1)
        blocks = cold[0]["prompt_tokens"] // BLOCK
        await_that("the first blocks are on disk", lambda: self.cluster.metric(1, 'weft_node_blocks{tier="disk"}') >= blocks)
        one.stop()
        self.cluster.lose_memory(1)
        one = self.engine("one", 1)
        self.loaded(one, 1, "disk")

        one.tell({"generate": PROMPTS, "tokens": TOKENS, "forget": True, "pause": 20})
        self.assertEqual(one.hear(), {"paused": 20})
        self.cluster.kill_node(1)
        one.tell({})
        self.assertEqual(self.tokens(one.hear()["results"]), self.expected, "killed in between")
        self.cluster.start_again(1)
        one.attached()
        self.loaded(one, 1, "host")


if __name__ == "__main__":
    unittest.main(verbosity=2)
