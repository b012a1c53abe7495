"""KV caches that no CPU runs, with vLLM's own planner, scheduler and block pool, and weft's copier for GPUs."""

import unittest
from unittest import mock

from engine import Engine
from fixture import Fixture, ids
from node import Node, await_that
from ranks import executor
from shapes import SHAPES, Shape
from test_gpu import use_stand_in


class Shapes(Fixture):
    def shaped(self, name: str, shape: Shape, nodes: list[Node]) -> Engine:
        settings = {"block_size": shape.page_tokens, "num_gpu_blocks_override": shape.pages, "max_model_len": 4096}
        settings |= {"max_num_batched_tokens": 1024, **shape.settings}
        if any(layer.is_draft for layer in shape.layers):
            settings["speculative_config"] = {"method": "eagle", "model": str(self.model), "num_speculative_tokens": 1}
        transfer = nodes[0].engine(name, deadline=30.0, load_deadline=30.0, staging_bytes=8 << 20)
        engine = Engine(self.model, transfer, executor=executor(shape, [str(node.socket) for node in nodes]), **settings)
        self.addCleanup(engine.stop)
        halves = [engine.core.scheduler.connector, *(worker.connector.kv_connector for worker in engine.workers)]
        await_that("all halves are attached", lambda: all(half.attached for half in halves))
        return engine

    def check(self, shape: Shape):
        use_stand_in(self)
        self.enterContext(mock.patch("weft_kv.vllm.worker.rows.Rows", side_effect=AssertionError("torch copies to the host")))
        if all(layer.kind != "attention" for layer in shape.layers):
            # Their pages are contiguous in any layout.
            self.enterContext(
                mock.patch("weft_kv.vllm.worker.pages.Pages._gather", side_effect=AssertionError("torch gathers pages"))
            )
        nodes = [Node(self.folder / f"host-{number}", "256MiB") for number in range(shape.hosts)]
        for node in nodes:
            self.addCleanup(node.stop)
        one, two = (self.shaped(name, shape, nodes) for name in ("one", "two"))
        await_that("the nodes have all their memory", lambda: not any(node.is_populating() for node in nodes))
        pool, block = two.core.scheduler.kv_cache_manager.block_pool, two.core.scheduler.block_size
        free, prompt = pool.get_num_free_blocks(), ids(1, 2600)
        self.assertEqual(self.cached(one, prompt), 0)
        own = self.cached(one, prompt)
        self.assertGreater(own, 1500)
        self.assertIn(self.cached(two, prompt), (own, own + block), "vLLM 0.32 leaves out the last block of a draft")
        self.assertTrue(all(worker.read["right"] for worker in two.workers))

        # The second engine has the front of the next turn itself.
        turn = prompt + ids(2, 1000)
        self.cached(one, turn)
        own = self.cached(one, turn)
        self.assertGreaterEqual(self.cached(two, turn), own)

        for engine in (one, two):
            self.assertTrue(engine.core.reset_prefix_cache())
        self.cached(one, prompt[:1000] + ids(3, 2000))
        self.assertEqual(self.cached(two, prompt[:1000] + ids(4, 100)), 1000 // block * block, "a shared system prompt")

        self.assertTrue(two.core.reset_prefix_cache())
        nodes[-1].stop()
        self.cached(two, prompt)
        self.assertEqual(pool.get_num_free_blocks(), free)


for key, each in SHAPES.items():
    setattr(Shapes, f"test_{key}", lambda self, shape=each: self.check(shape))

if __name__ == "__main__":
    unittest.main(verbosity=2)
