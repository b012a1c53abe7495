"""Twins of whole SGLang engines, with a few seeds. The one without weft has no hierarchical cache either."""

import tempfile
import unittest
from collections import Counter
from pathlib import Path

import tiny_model
from node import Node
from sglang_process import SglangProcess

from faults import Faults
from player import Player, Record
from scenario import Scenario
from verdict import differences

SEEDS = range(4)


def play(engine, scenarios: list[Scenario], folder: Path, *, has_weft: bool) -> list[Record]:
    from sglang_twin import SglangTwin  # noqa: PLC0415 - the test's own process need not import SGLang

    twin = SglangTwin(engine, [folder / "weights-0", folder / "weights-1"])
    faults = Faults(Node(folder / "node")) if has_weft else None
    return [Player(twin, faults).play(scenario) for scenario in scenarios]


class Sglang(unittest.TestCase):
    def compare(self, model: dict | None = None, **settings) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for seed in range(2):
            tiny_model.make(folder / f"weights-{seed}", seed=seed, **model or {})
        # The other faults need weft's connector in the player's process.
        scenarios = [Scenario(seed, node_faults=("hang", "stutter", "kill", "heal"), hook_faults=0) for seed in SEEDS]
        # Which requests share a batch, and so their prefill, is left to chance here. Only the sum of all costs is compared.
        for each in (each for scenario in scenarios for each in scenario.rounds):
            each.is_calm = False
        records = []
        for weft in (None, {"socket": str(folder / "node/engine/node.sock"), "verify_share": 0}):
            engine = SglangProcess(folder / "weights-0", folder / "log", weft=weft, dtype="float32", **settings)
            self.addCleanup(engine.stop)
            records.append(engine.call(play, scenarios, folder, has_weft=weft is not None))
            engine.stop()
        for seed, *each in zip(SEEDS, scenarios, *records, strict=True):
            self.assertFalse(list(differences(*each))[:8], f"seed {seed}")
        alone, with_weft = (sum((costs for record in own for costs in record.costs), Counter()) for own in records)
        self.assertGreater(with_weft["loaded_tokens"], 2000)
        self.assertLess(with_weft["computed_tokens"], alone["computed_tokens"])

    def test_one_rank(self):
        self.compare()

    def test_as_host_tier(self):
        self.compare(is_linked=True)

    def test_as_host_tier_with_two_ranks(self):
        self.compare(is_linked=True, tp_size=2)

    def test_as_host_tier_with_windows(self):
        self.compare({"layers": 3, "window": 64, "family": "mellum"}, is_linked=True)

    def test_two_ranks(self):
        self.compare(tp_size=2)
