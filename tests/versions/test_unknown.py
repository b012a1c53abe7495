"""A version of vLLM that has renamed what weft uses: it starts and answers, and weft says that it is off."""

import importlib
import sys
import unittest
from types import SimpleNamespace
from unittest import mock

from vllm.v1 import kv_cache_interface

from fixture import Fixture
from node import await_that

MODULE = "weft_kv_of_another_vllm"


def import_without(name: str):
    """Import weft's connector as if vLLM had no class of this name in its cache's interface."""
    others = {path: module for path, module in sys.modules.items() if not path.startswith("weft_kv.vllm")}
    with mock.patch.dict(sys.modules, others, clear=True), mock.patch.object(kv_cache_interface, name):
        delattr(kv_cache_interface, name)
        return SimpleNamespace(WeftConnector=importlib.import_module("weft_kv.vllm").WeftConnector)


class Unknown(Fixture):
    def test_vllm_starts_and_weft_says_that_it_is_off(self):
        with mock.patch.dict(sys.modules, {MODULE: import_without("AttentionSpec")}):
            engine = self.start(self.node.engine("one") | {"kv_connector_module_path": MODULE})
        self.assertEqual(self.cached(engine, list(range(1, 400))), 0)
        await_that("the node shows it", lambda: self.node.metric("weft_node_off_engines") == 1)
        self.assertRegex(self.node.log.read_text(), "endpoint=one reason=.*AttentionSpec.*weft is tested with vLLM 0")


if __name__ == "__main__":
    unittest.main(verbosity=2)
