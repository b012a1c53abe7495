"""A real vLLM in other shapes than in `test_vllm`: with two ranks, each a process with its own part of the KV cache, and with
layers that have a sliding window.

One engine loads what the other computed through its own node, and each rank loads its part.
"""

import unittest
from typing import ClassVar
from unittest import mock

from fixture import ClusterFixture
from processes import SUBNET, Engine, await_that, connector
from server import Server
from test_vllm import BLOCK, LONGER, PROMPTS, loadable, tokens


class Shapes(ClusterFixture):
    """Tests for every shape."""

    # An odd number, so that the stages of a pipeline have different numbers of layers.
    model: ClassVar[dict] = {"layers": 3}
    split: ClassVar[dict] = {}
    ranks = 1
    tables = 1
    weft: ClassVar[dict] = {}

    def settings(self, name: str, node: int | None) -> dict:
        if node is None:
            return self.split
        return self.split | connector(self.cluster.engine(node, name) | {"load_deadline": 5.0, "deadline": 5.0} | self.weft)

    def engine(self, name: str, node: int | None = None) -> Engine:
        engine = Engine(self.root / "model", self.root / f"{name}.log", self.settings(name, node))
        self.addCleanup(engine.stop)
        engine.ready()
        if node:
            engine.attached()
        return engine

    def test_an_engine_loads_blocks_of_the_other_through_its_own_node(self):
        plain = self.engine("plain")
        expected, longer = plain.generate(PROMPTS), plain.generate(LONGER)
        plain.stop()

        one = self.engine("one", 1)
        before = one.generate(PROMPTS)
        self.assertEqual(tokens(before), tokens(expected))
        self.assertEqual([result["cached"] for result in before], [0, 0])
        blocks = sum(loadable(result) // BLOCK for result in expected)
        await_that("every rank has stored", lambda: one.ask({"counts": True}).get("stored", 0) >= self.ranks * blocks)
        one.stop()

        two = self.engine("two", 2)

        def all_found(prompts):
            def whole_prefixes():
                results = two.generate(prompts, forget=True)
                return all(result["cached"] == loadable(result) for result in results) and results

            return await_that("whole prefixes are found", whole_prefixes)

        self.assertEqual(tokens(all_found(PROMPTS)), tokens(expected))
        self.assertGreaterEqual(self.cluster.metric(2, 'weft_node_loaded_blocks_total{source="peer"}'), blocks, "by a peer")
        counts = two.ask({"counts": True})
        self.assertNotIn("failed", counts)
        self.assertEqual(counts["tables"], self.tables)
        # One rank lacks the last block that the others load. All ranks compute from there on, or everything with
        # windows, and store it.
        less = two.generate(LONGER, fail=self.ranks - 1, forget=True)
        self.assertEqual(tokens(less), tokens(longer))
        self.assertEqual([result["cached"] > 0 for result in less], [self.tables == 1] * len(LONGER))
        self.assertGreater(two.ask({"counts": True})["failed"], 0)
        self.assertEqual(tokens(all_found(LONGER)), tokens(longer))
        # Negative control for the part of the cache that only the last rank has.
        spoilt = two.generate(PROMPTS, spoil=self.ranks - 1, forget=True)
        self.assertEqual([result["cached"] for result in spoilt], [loadable(result) for result in spoilt])
        self.assertNotEqual(tokens(spoilt), tokens(expected))


class Tensor(Shapes, unittest.TestCase):
    """Tensor parallelism: each rank has one of the two heads of every layer."""

    split: ClassVar[dict] = {"tensor_parallel_size": 2}
    ranks = 2


class Hosts(Shapes, unittest.TestCase):
    """Like Tensor, but each rank is on its own host, and attached to that host's node."""

    split: ClassVar[dict] = {"tensor_parallel_size": 2}
    ranks = 2

    def engine(self, name: str, node: int | None = None) -> Engine:
        # The engine without weft is on two hosts, too: sums over a network are rounded differently.
        first, second = (f"{SUBNET}.{60 + 2 * (node or 0) + host}" for host in range(2))
        self.split = self.split | {"nnodes": 2, "master_addr": first}
        with mock.patch.dict("os.environ", VLLM_HOST_IP=second):
            settings = self.settings(name, node and 3 - node) | {"node_rank": 1, "headless": True}
            self.addCleanup(Server(self.root / "model", self.root / f"{name}-1.log", second, settings).kill)
        with mock.patch.dict("os.environ", VLLM_HOST_IP=first):
            return super().engine(name, node)


class Pipeline(Shapes, unittest.TestCase):
    """Pipeline parallelism: one rank has two layers, and the other has one."""

    split: ClassVar[dict] = {"pipeline_parallel_size": 2}
    ranks = 2


class Windows(Shapes, unittest.TestCase):
    """Two layers have a window of 64 tokens, one has full attention. The engine has a block table for each, with holes."""

    model: ClassVar[dict] = {"layers": 3, "window": 64}
    tables = 3


class WindowsInEveryBlock(Windows):
    """The layout that earlier releases have stored."""

    weft: ClassVar[dict] = {"layout": "former"}


if __name__ == "__main__":
    unittest.main(verbosity=2)
