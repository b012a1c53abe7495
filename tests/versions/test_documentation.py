"""The table of versions in docs/engines.md lists those that these tests run with."""

import re
import unittest
from pathlib import Path

from weft_kv.vllm.internals.versions import TESTED, running

DOCUMENTATION = Path(__file__).parents[2] / "docs" / "engines.md"


class Documentation(unittest.TestCase):
    def test_this_version_is_listed(self):
        self.assertIn(running(), TESTED)
        self.assertRegex(DOCUMENTATION.read_text(), rf"\n\| vLLM {re.escape(running())} \|.*\| yes \|\n")


if __name__ == "__main__":
    unittest.main(verbosity=2)
