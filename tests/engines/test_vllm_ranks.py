"""Data-parallel ranks behind one URL, with a real `vllm serve`: each is an endpoint, and requests reach the rank that they name.

Each rank loads what the other one computed.
"""

import re
import runpy
import unittest

from fixture import ClusterFixture
from processes import HERE, SUBNET, Engine, await_that, connector, metric
from server import Server, complete
from test_vllm import BLOCK, PROMPTS, loadable

RANKS = 2


class Ranks(ClusterFixture, unittest.TestCase):
    def test_a_rank_loads_what_the_other_one_computed(self):
        plain = Engine(self.root / "model", self.root / "plain.log", {})
        self.addCleanup(plain.stop)
        plain.ready()
        expected = plain.generate(PROMPTS)
        plain.stop()

        address = f"{SUBNET}.60"
        url = f"http://{address}:8000"
        settings = connector(self.cluster.engine(1, "engine") | {"url": url, "load_deadline": 5.0, "deadline": 5.0})
        settings |= {"data_parallel_size": RANKS, "api_server_count": 1}
        server = Server(self.root / "model", self.root / "server.log", address, settings)
        self.addCleanup(server.stop)
        server.ready()
        names = {f"engine-dp{rank}": f"dp{rank}" for rank in range(RANKS)}
        await_that("each rank is an endpoint", lambda: self.cluster.ranks_at(url) == names)

        def generate(prompt: str, rank: int) -> dict:
            """Generates with this rank."""
            return complete(url, prompt, {"X-Data-Parallel-Rank": str(rank)})

        def answered() -> list[float]:
            """Number of answered requests of each rank."""
            return [metric(url, f'vllm:request_success_total{{engine="{rank}"') for rank in range(RANKS)]

        for rank, (prompt, right) in enumerate(zip(PROMPTS, expected, strict=True)):
            stored = self.cluster.metric(1, "weft_node_stored_blocks_total") + loadable(right) // BLOCK
            computed = generate(prompt, rank)
            self.assertEqual((computed["tokens"], computed["cached"]), (right["tokens"], 0))
            await_that("it is stored", lambda stored=stored: self.cluster.metric(1, "weft_node_stored_blocks_total") >= stored)
            loaded = generate(prompt, 1 - rank)
            self.assertEqual((loaded["tokens"], loaded["cached"]), (right["tokens"], loadable(right)))
        served = [len(PROMPTS)] * RANKS
        self.assertEqual(answered(), served)

        # A router names the rank that it picked, and that rank answers.
        for _ in range(3):
            picked = complete(f"http://{SUBNET}.31:8080", PROMPTS[0], max_tokens=2)["endpoint"]
            served[int(picked.removeprefix("engine-dp"))] += 1
            self.assertEqual(answered(), served)

    def test_ranks_that_each_have_some_of_the_experts_have_one_identity(self):
        """On a CPU, vLLM starts such an engine, but cannot compute with it: it lacks `all_gatherv`."""
        models = runpy.run_path(HERE.parent / "models/tiny_models.py")
        models["make"]("qwen3_next", self.root / "experts")
        settings = connector(self.cluster.engine(2, "experts") | {"model": "experts", "load_deadline": 5.0, "deadline": 5.0})
        settings |= {"data_parallel_size": RANKS, "api_server_count": 1}
        server = Server(self.root / "experts", self.root / "experts.log", f"{SUBNET}.61", settings)
        self.addCleanup(server.stop)
        server.ready()
        log = (self.root / "experts.log").read_text()
        first, second = re.findall(r"weft: identity (\w+)", log)
        self.assertEqual(first, second)
        self.assertNotIn("weft cannot read", log)


if __name__ == "__main__":
    unittest.main(verbosity=2)
