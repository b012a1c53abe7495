"""The table in docs/models.md lists what the tests run. `WRITE_MODELS_DOCS=1` writes it."""

import os
import re
import runpy
import unittest
from pathlib import Path

from families import WHOLE

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/models.md"
GENERATED = re.compile(r"(?<=test_documentation.py. -->\n).*?(?=<!-- End)", re.DOTALL)
NOT_RUN = "\N{EN DASH}"
COLUMNS = ["model", "KV cache", "engine", "hits", "branches", "peers", "index, `clear`, aborts, preemption"]
COLUMNS += ["router, pins, retention, quotas, disk, bucket, `drain`"]
SGLANG = [
    ("Llama", "full attention", "whole", "class Full("),
    ("Mellum", "windows", "whole", "class Tails("),
    ("ZAYA1", "recurrent states", "whole", "class States("),
    ("Llama in a pipeline", "unequal stages", "whole", "class Pipeline("),
    ("Llama on two hosts", "full attention", "whole", "class Hosts("),
    ("any with a draft model", "draft pool", "classes", "test_a_draft_model("),
    ("Kimi-Linear", "latent attention, states", "classes", "test_states_of_each_rank_beside_mla("),
    ("GLM-5, DeepSeek V3.2", "sparse attention", "classes", "test_sparse_attention_has_its_index_in_the_block("),
    ("DeepSeek V4", "compressed sparse attention, windows", "classes", "test_deepseek_v4("),
]
"""Model, cache, what runs, and the test that shows it."""


def rows():
    routed = (ROOT / "tests/engines/test_vllm_routed.py").read_text()
    for family in WHOLE.values():
        yield [family.names, family.cache, "vLLM", *["whole"] * 4, "whole" if f'"{family.model}"' in routed else NOT_RUN]
    for shape in runpy.run_path(ROOT / "tests/versions/shapes.py")["SHAPES"].values():
        yield [shape.names, shape.cache, "vLLM", "classes", "classes", *[NOT_RUN] * 3]
    tests = "".join(file.read_text() for file in ROOT.glob("tests/engines/test_sglang*.py"))
    for names, cache, runs, test in SGLANG:
        assert test in tests, f"there is no {test}"
        yield [names, cache, "SGLang", runs, NOT_RUN, runs, NOT_RUN, NOT_RUN]


class Documentation(unittest.TestCase):
    def test_the_table_of_models_is_current(self):
        table = "".join(f"| {' | '.join(row)} |\n" for row in (COLUMNS, ["---"] * len(COLUMNS), *rows()))
        expected = GENERATED.sub(f"\n{table}\n", PAGE.read_text())
        if os.environ.get("WRITE_MODELS_DOCS"):
            PAGE.write_text(expected)
        self.assertEqual(PAGE.read_text(), expected)
