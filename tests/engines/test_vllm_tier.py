"""vLLM's own offloading with weft as its secondary tier gives the same answers: across nodes, and without a daemon.

Run by `make engines`, like test_vllm.py. cpu_tiering.py makes the device's copies; everything else is vLLM's own code.
"""

import unittest
from typing import ClassVar

from fixture import ClusterFixture
from processes import Engine, tier
from test_vllm import PROMPTS, loadable, tokens


class Tier(ClusterFixture, unittest.TestCase):
    chunk = 32
    """Number of tokens in a chunk, which vLLM offloads at a time."""

    def settings(self) -> dict:
        """Settings of vLLM, both with and without weft."""
        return {}

    def engine(self, name: str, node: int | None) -> Engine:
        settings = self.settings()
        if node:
            settings |= tier(self.cluster.engine(node, name) | {"deadline": 0.5, "load_deadline": 1.0})
        engine = Engine(self.root / "model", self.root / f"{name}.log", settings)
        self.addCleanup(engine.stop)
        engine.ready()
        return engine

    def test_an_engine_promotes_chunks_of_another_through_its_own_node(self):
        plain = self.engine("plain", None)
        expected = plain.generate(PROMPTS)
        found = [loadable(result, self.chunk) for result in expected]
        chunks = sum(found) // self.chunk
        one = self.engine("one", 1)
        one.attached()
        self.assertEqual(tokens(one.generate(PROMPTS)), tokens(expected))
        # Offloaded chunks reach the secondary tier in later steps, so make steps until that is done.
        # On CPUs with AVX-512 BF16, vLLM 0.32's recurrent layers fail on a prompt of one token.
        one.generate(["x y z"], tokens=2, forget=True)
        self.assertGreaterEqual(one.ask({"counts": True})["stored"], chunks)

        two = self.engine("two", 2)
        two.attached()
        results = two.generate(PROMPTS)
        self.assertEqual(tokens(results), tokens(expected))
        self.assertEqual([result["cached"] for result in results], found)
        counts = two.ask({"counts": True})
        self.assertGreaterEqual(counts["loaded"], chunks)
        self.assertGreaterEqual(self.cluster.metric(2, 'weft_node_loaded_blocks_total{source="peer"}'), chunks, "by a peer")

        # Negative control: the engine really uses the loaded blocks of every kind of layer.
        for table in range(counts["tables"]):
            blank = two.generate(PROMPTS, forget=True, blank=table)
            self.assertEqual([result["cached"] for result in blank], found)
            self.assertNotEqual(tokens(blank), tokens(expected), f"table {table}")

        # The engine's own tier is empty again, and its daemon is gone, so it computes the prompts.
        self.cluster.kill_node(2)
        salted = two.ask({"generate": PROMPTS, "tokens": 40, "salt": "s", "forget": True})["results"]
        self.assertEqual(tokens(salted), tokens(expected))
        self.assertEqual([result["cached"] for result in salted], [0, 0])


class Windows(Tier):
    """Two layers have a window of 64 tokens, one has full attention. Each kind has its own chunks."""

    model: ClassVar[dict] = {"layers": 3, "window": 64}


class Recurrent(Tier):
    """One layer has a state instead of keys and values, like Mamba. vLLM's blocks are as large as that state."""

    model: ClassVar[dict] = {"family": "qwen"}
    chunk = 96


class Drafted(Tier):
    """Speculative decoding with a draft model, here the model itself. Its keys and values are offloaded, too."""

    def settings(self) -> dict:
        return {"speculative_config": {"model": str(self.root / "model"), "num_speculative_tokens": 2}}


if __name__ == "__main__":
    unittest.main(verbosity=2)
