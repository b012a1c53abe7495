"""What the tests here have in common: a node, and engines that are attached to it."""

import random
import tempfile
import unittest
from pathlib import Path

from engine import Engine, make_model
from node import Node, await_that


def ids(seed: int, count: int) -> list[int]:
    return random.Random(seed).choices(range(500), k=count)


class Fixture(unittest.TestCase):
    """Has a node and a model for each test."""

    memory = "64MiB"

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.model = make_model(self.folder / "model")
        self.node = Node(self.folder / "node", self.memory)
        self.addCleanup(self.node.stop)

    def engine(self, name: str, window: int = 0, vllm: dict | None = None, **settings) -> Engine:
        """Start an engine with weft's connector. ``vllm``: further settings of vLLM."""
        engine = self.start(self.node.engine(name, **settings), window, **vllm or {})
        self.await_attached(engine)
        return engine

    def await_attached(self, engine: Engine) -> None:
        halves = engine.core.scheduler.connector, engine.worker.connector.kv_connector
        await_that("both halves are attached", lambda: all(half.attached for half in halves))

    def start(self, transfer: dict, window: int = 0, **vllm) -> Engine:
        engine = Engine(self.model, transfer, window, **vllm)
        self.addCleanup(engine.stop)
        return engine

    def cached(self, engine: Engine, prompt: list[int], **more) -> int:
        """Answer a prompt. Returns how many of its tokens were cached, after a check of everything that was read."""
        name = engine.add(prompt, **more)
        engine.finish()
        self.assertEqual(sum(worker.read["wrong"] for worker in engine.workers), 0)
        self.assertEqual(len(engine.answers[name]), 4)
        return engine.cached[name]
