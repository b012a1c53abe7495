"""With a version of vLLM that is not tested, weft caches, but sends no hidden requests and leaves the free list alone."""

from unittest import mock

from weft_kv.vllm.internals import free_pages, versions
from weft_kv.vllm.internals.request_queue import RequestQueue

from fixture import Fixture
from node import await_that
from test_write_back import DEVICE, TOKENS, prompt


class Untested(Fixture):
    memory = "2MiB"

    def setUp(self):
        super().setUp()
        self.version = self.enterContext(mock.patch.object(versions, "running", return_value="0.99.0"))
        places = (free_pages, "borrow"), (free_pages, "coldest_first"), (RequestQueue, "add_first")
        self.internals = [self.enterContext(mock.patch.object(*at, autospec=True, side_effect=getattr(*at))) for at in places]

    def loaded(self, **settings) -> list[int]:
        engine = self.engine("one", 0, DEVICE, verify_share=0.2, **settings)
        await_that("the node has all its memory", lambda: not self.node.is_populating())
        for number in range(10):
            self.cached(engine, prompt(number))
        self.assertTrue(engine.core.reset_prefix_cache())
        hits = [self.cached(engine, prompt(number)) for number in range(10)]
        await_that("it has verified some", lambda: self.node.metric("weft_node_verified_tokens_total"))
        return hits

    def test_it_loads_and_verifies_without_them_and_says_so(self):
        with self.assertLogs("vllm.weft", "WARNING") as logs:
            self.assertGreaterEqual(sum(self.loaded()), 0.8 * 10 * TOKENS)
        self.assertEqual([one.called for one in self.internals], [False] * 3)
        self.assertRegex(logs.output[0], "this is vLLM 0.99.0.*assume_tested")

    def test_a_setting_overrides_that(self):
        self.assertEqual(self.loaded(assume_tested=True), [TOKENS] * 10)
        self.assertEqual([one.called for one in self.internals], [True] * 3)

    def test_an_older_version_runs_without_weft(self):
        self.version.return_value = "0.30.0"
        with self.assertLogs("vllm.weft", "INFO") as logs:
            self.cached(self.start(self.node.engine("one")), prompt(0))
        self.assertRegex(logs.output[0], "weft is off.*upgrade vLLM")
