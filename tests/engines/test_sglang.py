"""A real SGLang with weft below its hierarchical cache gives the same answers as one without: across nodes, without a daemon,
with several pools, and with several ranks.

Run by `make engines`, like test_vllm.py. cpu_hicache.py lets SGLang's cache run without a GPU.
"""

import unittest
from functools import partial
from typing import ClassVar

import sglang_changes
from processes import await_that, free_port
from sglang_fixture import HIT, SglangFixture, prompt
from sglang_process import PAGE

TEXT = "Names come from the table. " * 12 + "Third."
WINDOWS = {"layers": 3, "window": 64, "family": "mellum"}
"""Two layers have a window of 64 tokens and their own pool. One layer has full attention."""


class Sglang(SglangFixture):
    """Tests for every model and parallelism."""

    split: ClassVar[dict] = {}
    """Settings of SGLang."""
    pools = ("kv",)
    tails = False

    def test_an_engine_prefetches_blocks_of_another_one_through_its_own_node(self):
        plain = self.start(**self.split)
        other = prompt()
        result, others = plain.complete(TEXT), plain.complete(other)["tokens"]
        expected, hit = result["tokens"], (result["prompt_tokens"] - 1) // PAGE * PAGE
        plain.stop()
        one = self.engine(weft={"tails": self.tails}, **self.split)
        self.assertEqual(self.ask(one, TEXT), (0, expected))
        await_that("routers find it", lambda: self.cluster.found(TEXT, self.root / "model") == hit)
        self.assertEqual("pool swa" in one.log.read_text(), "swa" in self.pools and not self.tails, "a contract of its own")
        one.stop()

        spoilt = self.root / "spoilt"
        spoilt.write_text("")
        two = self.engine(
            weft={"node": 2, "tails": self.tails}, changes=[partial(sglang_changes.spoil_pages, spoilt)], **self.split
        )
        before = self.loaded()
        self.assertEqual(self.ask(two, TEXT), (hit, expected))
        self.assertGreaterEqual(self.cluster.metric(2, "weft_node_fetched_blocks_total"), hit // PAGE, "from the other node")
        self.assertEqual(self.loaded() - before, hit // PAGE, "each page of keys and values counts once")
        self.assertEqual(self.ask(two, TEXT, cache_salt="another's"), (0, expected))

        # Negative control: the engine really uses the loaded pages of every pool.
        for pool in self.pools:
            spoilt.write_text(pool)
            cached, tokens = self.ask(two, TEXT)
            self.assertEqual(cached, hit)
            self.assertNotEqual(tokens, expected)
        spoilt.write_text("")

        self.cluster.kill_node(2)
        self.assertEqual(self.ask(two, other), (0, others))
        self.assertEqual(self.ask(two, TEXT), (0, expected))

    def test_the_eighth_hit_is_verified_by_its_last_page(self):
        engine = self.engine(weft={"tails": self.tails}, **self.split)
        text = prompt()
        expected = self.ask(engine, text, tokens=1)[1]
        # The first hit was the fixture's.
        for cached in [HIT] * 6 + [HIT - PAGE, HIT, HIT]:
            self.assertEqual(self.ask(engine, text, tokens=1), (cached, expected))
        await_that("the node has counted it", lambda: self.verifications() == 1)
        self.assertEqual(self.verifications("mismatch"), 0)

    def loaded(self) -> float:
        name = "weft_node_loaded_blocks_total"
        return self.cluster.metric(2, name) - self.cluster.metric(2, name + '{source="none"}')


class Full(Sglang, unittest.TestCase):
    """One pool."""

    def test_with_sglangs_write_back_the_node_gets_only_what_leaves_the_device(self):
        engine = self.start(weft=self.weft(verify_share=0), hicache_write_policy="write_back", hicache_ratio=0.25)
        prompts = [prompt() for _ in range(3 * 4096 // HIT)]
        before = self.cluster.metric(1, "weft_node_stored_blocks_total")
        expected = [engine.complete(text, tokens=1)["tokens"] for text in prompts[:4]]
        self.assertEqual(self.cluster.metric(1, "weft_node_stored_blocks_total"), before)
        for text in prompts[4:]:
            engine.complete(text, tokens=1)
        again = [engine.complete(text, tokens=1) for text in prompts[:4]]
        self.assertEqual([(one["cached"], one["tokens"]) for one in again], [(HIT, tokens) for tokens in expected])


class Windows(Sglang, unittest.TestCase):
    """A contract for each pool."""

    model = WINDOWS
    pools = ("kv", "swa")


class Tails(Windows):
    """One contract for both pools, and two ranks."""

    split: ClassVar[dict] = {"tp_size": 2}
    tails = True


class Tensor(Sglang, unittest.TestCase):
    """Tensor parallelism: each rank has one of the two heads of every layer."""

    split: ClassVar[dict] = {"tp_size": 2}


class Pipeline(Sglang, unittest.TestCase):
    """Pipeline parallelism: one stage has one layer, the other two."""

    model: ClassVar[dict] = {"layers": 3}
    split: ClassVar[dict] = {"pp_size": 2}


class Hosts(SglangFixture, unittest.TestCase):
    """Each of two ranks is started by a command of its own, and has its own node."""

    def spread(self, nodes: tuple[int, int], **split) -> list:
        weft = self.weft()
        shared = {"nnodes": 2, "dist_init_addr": f"127.0.0.1:{free_port()}", **split}
        hosts = [
            self.start(weft=weft | {"socket": self.cluster.socket(node)}, node_rank=host, port=free_port(), **shared)
            for host, node in enumerate(nodes)
        ]
        self.await_cache(hosts[0])
        return hosts

    def test_an_engine_loads_the_parts_of_each_host_through_other_nodes(self):
        for split in ("tp_size", "pp_size"):
            with self.subTest(split):
                text = prompt()
                expected = self.ask(self.spread((1, 2), **{split: 2})[0], text)[1]
                self.doCleanups()
                first, second = self.spread((2, 1), **{split: 2})
                self.assertEqual(self.ask(first, text), (HIT, expected))
                if split == "pp_size":
                    self.cluster.kill_node(1)
                    self.assertEqual(self.ask(first, text), (0, expected))
                first.stop()
                second.stop()


class Data(SglangFixture, unittest.TestCase):
    """Data parallelism: ranks behind one URL, each of which is an endpoint."""

    def test_a_rank_prefetches_blocks_of_the_other_one(self):
        engine = self.start(weft=self.weft(endpoint="engine"), dp_size=2)
        for rank in range(2):
            self.await_cache(engine, routed_dp_rank=rank)
        names = {f"engine-dp{rank}": f"dp{rank}" for rank in range(2)}
        await_that("each rank is an endpoint", lambda: self.cluster.ranks_at("http://127.0.0.1:1") == names)
        for rank in range(2):
            text = prompt()
            stored = self.cluster.metric(1, "weft_node_stored_blocks_total") + HIT // PAGE
            computed = engine.complete(text, routed_dp_rank=rank)
            await_that("it is stored", lambda stored=stored: self.cluster.metric(1, "weft_node_stored_blocks_total") >= stored)
            self.assertEqual((computed["rank"], computed["cached"]), (rank, 0))
            self.assertEqual(engine.complete(text, routed_dp_rank=1 - rank), computed | {"rank": 1 - rank, "cached": HIT})


if __name__ == "__main__":
    unittest.main(verbosity=2)
