"""Fixture of the tests with SGLang: a tiny model, a cluster of two nodes, and engines that attach to them."""

import itertools
import os
import random
import tempfile
from pathlib import Path
from typing import ClassVar

import tiny_model
from processes import Cluster, await_that
from sglang_process import PAGE, SglangProcess

HIT = 6 * PAGE
"""Tokens of a `prompt()` that can be loaded."""
NUMBERS = itertools.count()


def prompt(tokens: int = HIT + 8) -> list[int]:
    """A prompt that no engine has seen."""
    return random.Random(next(NUMBERS)).choices(range(10, tiny_model.MERGED), k=tokens)


class SglangFixture:
    """Inherit from this before `unittest.TestCase`."""

    model: ClassVar[dict] = {}
    """Arguments of `tiny_model.make`."""
    memory = "24MiB"
    """What a node has for it."""

    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        tiny_model.make(cls.root / "model", **cls.model)
        cls.cluster = Cluster(os.environ["ENGINES_WEFT"], cls.root / "cluster", contract_memory=cls.memory)
        cls.addClassCleanup(cls.cluster.stop)

    def weft(self, node: int = 1, **more) -> dict:
        settings = self.cluster.engine(node, f"sglang-{next(NUMBERS)}")
        # These tests run with the default.
        settings.pop("verify_share", None)
        return settings | {"deadline": 10.0, "load_deadline": 10.0} | more

    def start(self, model: str = "model", **settings) -> SglangProcess:
        """Starts an engine, without weft unless `settings` have it. Its first call waits for it."""
        engine = SglangProcess(self.root / model, self.root / f"sglang-{next(NUMBERS)}.log", **settings)
        self.addCleanup(engine.stop)
        return engine

    def engine(self, model: str = "model", weft: dict | None = None, **settings) -> SglangProcess:
        """Starts an engine with weft, and waits until it loads what it stores."""
        engine = self.start(model, weft=self.weft(**weft or {}), **settings)
        self.await_cache(engine)
        return engine

    def await_cache(self, engine: SglangProcess, **request) -> None:
        probe = prompt(PAGE + 1)
        verified = self.verifications()

        def caches() -> bool:
            cached = self.ask(engine, probe, tokens=1, **request)[0]
            self.assertFalse("weft is off" in engine.log.read_text(), engine.log.read_text()[-3000:])
            return cached or self.verifications() > verified

        await_that("the engine uses weft", caches)

    def ask(self, engine: SglangProcess, text: str | list[int], **request) -> tuple[int, list[int]]:
        """Returns cached tokens and the answer. Afterwards all pages are stored, and SGLang's own cache is empty."""
        result = engine.complete(text, **request)
        engine.forget()
        return result["cached"], result["tokens"]

    def verifications(self, result: str = "match") -> float:
        return self.cluster.metric(1, f'weft_node_verifications_total{{result="{result}"}}')

    def unidentified(self, reason: str) -> float:
        return self.cluster.metric(1, f'weft_node_unidentified_requests_total{{reason="{reason}"}}')
