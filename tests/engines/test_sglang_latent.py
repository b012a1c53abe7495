"""The linker's copies of latent attention, which SGLang does not run on a CPU. The pools are its own, with random contents."""

import unittest
from collections import Counter

import torch
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig
from sglang.srt.mem_cache.memory_pool import MLATokenToKVPool
from weft_kv.settings import Settings
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.linker.orders import Scope
from weft_kv.sglang.linker.pool import DevicePool
from weft_kv.sglang.linker.rank import Rank
from weft_kv.sglang.ranks import Ranks
from weft_kv.sglang.session import Session
from weft_kv.sglang.weights import Weights

from processes import await_that
from sglang_fixture import SglangFixture
from sglang_process import PAGE
from test_sglang_pools import await_attached

NAMES = [f"{page:064x}" for page in range(3)]


def tokens_of(pages: list[int]) -> list[int]:
    return [page * PAGE + token for page in pages for token in range(PAGE)]


class Latent(SglangFixture, unittest.TestCase):
    def ranks(self, node: int) -> tuple[list[MLATokenToKVPool], list[Rank], Scope]:
        settings, store = Settings.read(self.weft(node, revision="latent")), torch.distributed.HashStore()
        caches, ranks, sessions = [], [], []
        for rank in range(2):
            cache = MLATokenToKVPool(8 * PAGE, PAGE, torch.bfloat16, 96, 32, 3, "cpu", enable_memory_saver=False)
            config = HiCacheStorageConfig(rank, 2, 0, 1, 0, 1, True, False, False, "latent")  # noqa: FBT003
            pool, weights = DevicePool(cache), Weights(lambda: "any", "", has_computed=False)
            session = Session(config, settings, {"kv": pool}, Engine(), Ranks(config, store), weights, Counter())
            session.start(lambda where, error: self.fail(f"{where}: {error}"))
            self.addCleanup(session.close)
            caches.append(cache)
            ranks.append(Rank(session, Engine(), pool))
            sessions.append(session)
        for session in sessions:
            await_attached(session)
        return caches, ranks, Scope(sessions[0].access().revision, bytes(8))

    def test_the_first_rank_stores_a_page_once_and_each_loads_it(self):
        (written, _), writers, scope = self.ranks(1)
        for layer in written.kv_buffer:
            layer.normal_()
        saved = [rank.save(scope, NAMES, [5, 1, 8]) for rank in reversed(writers)]
        self.assertEqual([one.stored_bytes for one in saved], [0, len(NAMES) * PAGE * 3 * 128 * 2])

        caches, readers, scope = self.ranks(2)
        for cache, rank in zip(caches, readers, strict=True):
            await_that("it is loaded", lambda rank=rank: rank.load(scope, NAMES, [2, 3, 7]))
            for ours, theirs in zip(cache.kv_buffer, written.kv_buffer, strict=True):
                self.assertTrue(ours[tokens_of([2, 3, 7])].equal(theirs[tokens_of([5, 1, 8])]))
                self.assertFalse(ours[tokens_of([0, 1, 4, 5, 6, 8])].any())


if __name__ == "__main__":
    unittest.main(verbosity=2)
