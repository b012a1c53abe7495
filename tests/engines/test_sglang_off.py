"""A real SGLang starts and serves whatever weft finds changed or missing, and routers still know it."""

import unittest
from functools import partial

import sglang_changes
from processes import await_that
from sglang_fixture import SglangFixture, prompt


class Off(SglangFixture, unittest.TestCase):
    def serves(self, *changes, reason: str, **weft) -> str:
        settings = self.weft(**weft)
        engine = self.start(weft=settings, changes=changes)
        text = prompt()
        expected = self.ask(engine, text)[1]

        def is_off() -> bool:
            self.assertEqual(self.ask(engine, text)[1], expected)
            return "weft is off" in engine.log.read_text()

        await_that("weft is off", is_off)
        self.assertEqual(self.ask(engine, text), (0, expected))
        self.assertRegex(engine.log.read_text(), f"weft is off.*{reason}")
        return settings["endpoint"]

    def test_changed_signatures(self):
        for method in ("register_mem_pool_host", "on_host_pools_registered", "batch_exists", "batch_get_v1", "batch_set_v1"):
            self.serves(partial(sglang_changes.add_an_argument, method), reason=method)
            self.doCleanups()

    def test_a_missing_library(self):
        self.serves(partial(sglang_changes.hide_module, "weft_kv._native"), reason="_native")

    def test_a_scheduler_that_cannot_be_found(self):
        self.serves(sglang_changes.rename_the_scheduler, reason="scheduler is not among")

    def test_require_salt_without_the_flag(self):
        self.serves(reason="require_salt needs --weft", require_salt=True)

    def test_routers_know_an_engine_with_a_wrong_setting(self):
        endpoint = self.serves(reason="unknown settings", novelty=1)
        await_that("a router knows it", lambda: endpoint in self.cluster.ranks_at("http://127.0.0.1:1"))

    def test_weft_stays_on_with_a_new_constructor_and_a_new_abstract_method(self):
        self.engine(changes=[sglang_changes.add_an_abstract_method, partial(sglang_changes.add_an_argument, "__init__")])


if __name__ == "__main__":
    unittest.main(verbosity=2)
