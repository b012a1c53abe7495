"""Twins of whole vLLM engines, with a few seeds."""

import tempfile
import unittest
from pathlib import Path

from forked import Engine

# isort: split

import tiny_models
from node import Node

from faults import Faults
from player import Player, Record
from scenario import Scenario
from verdict import differences
from whole import WholeTwin

SEEDS = range(4)
FAULTS: list[Faults] = []
"""Those of the engine in this process."""


def play(llm, scenarios: list[Scenario], adapters: list[Path]) -> list[Record]:
    twin = WholeTwin(llm, adapters)
    first = Player(twin, *FAULTS).play(scenarios[0])
    for faults in FAULTS:
        faults.crowd()
    return [first, *(Player(twin, *FAULTS).play(scenario) for scenario in scenarios[1:])]


class Whole(unittest.TestCase):
    def compare(self, model: str, *, adapters: int = 0, images: int = 0, **settings) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        loras = [folder / "lora_a", folder / "lora_b"] if adapters else []
        for path in (folder / model, *loras):
            tiny_models.make(path.name, path)
        # Once a hook has raised, weft is off.
        scenarios = [Scenario(seed, adapters=adapters, images=images, hook_faults=seed == SEEDS[-1]) for seed in SEEDS]
        settings = {"dtype": "float32", "num_gpu_blocks_override": 160, "max_num_batched_tokens": 8192} | settings
        node = Node(folder / "node", "32MiB")
        node.stop()

        def prepare() -> None:
            """The engine's process has to be able to kill the node, and to start it."""
            node.start()
            FAULTS.append(Faults(node))

        alone = Engine(folder / model, folder / "alone.log", **settings)
        self.addCleanup(alone.stop)
        with_weft = Engine(folder / model, folder / "weft.log", prepare, kv_transfer_config=node.engine("twin"), **settings)
        self.addCleanup(with_weft.stop)
        expected, got = (engine.call(play, scenarios, loras) for engine in (alone, with_weft))
        for seed, *each in zip(SEEDS, scenarios, expected, got, strict=True):
            self.assertFalse(list(differences(*each))[:8], f"seed {seed}")
        self.assertGreater(sum(costs["loaded_tokens"] for record in got for costs in record.costs), 2000)

    def test_full_attention_with_adapters(self):
        self.compare("llama", adapters=6, enable_lora=True, max_loras=3, dtype="bfloat16")

    def test_images(self):
        self.compare("llava", images=2, max_model_len=1280)

    def test_windows(self):
        self.compare("gemma3")

    def test_recurrent(self):
        self.compare("qwen35", dtype="bfloat16", num_gpu_blocks_override=600)

    def test_mtp(self):
        self.compare("mimo_mtp", speculative_config={"method": "mtp", "num_speculative_tokens": 1})
