"""Pools that share one contract: those of draft models and of DeepSeek V4, and states beside MLA. SGLang runs none on a CPU.

The pools are SGLang's own, with random contents. The ranks of an engine are in one process.
"""

import unittest
from collections import Counter

import torch
from sglang.srt.mem_cache.hicache_storage import HiCacheStorage, HiCacheStorageConfig, PoolHitPolicy, PoolTransfer
from sglang.srt.mem_cache.memory_pool_host import DeepSeekV4PagedHostPool, LogicalHostPool
from weft_kv.settings import Settings
from weft_kv.sglang.cache import Cache
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.ranks import Ranks
from weft_kv.sglang.session import Session
from weft_kv.sglang.unsupported import UnsupportedError
from weft_kv.sglang.weights import Weights

from processes import await_that
from sglang_fixture import SglangFixture
from test_sglang_pools import PAGE, PAGES, await_attached, keys_and_values, states

KEYS = PAGES[:4]
SOURCES = dict.fromkeys(["draft", "deepseek_v4_c4", "deepseek_v4_c4_indexer", "deepseek_v4_c128"], "kv") | {"draft_swa": "swa"}
TRAILING = {"swa", "draft_swa", "mamba"}


def deepseek_v4() -> dict:
    """Pages of 256 tokens in 43 layers, and a draft layer. An entry has 584 bytes, its index 132."""
    shapes = {
        "deepseek_v4_c4": (21, 64 * 584),
        "deepseek_v4_c4_indexer": (21, 64 * 132),
        "deepseek_v4_c128": (20, 2 * 584),
        "swa": (43, 256 * 584),
        "draft_swa": (1, 256 * 584),
    }
    pools = {"kv": LogicalHostPool(len(KEYS) * 256, 256)}
    for name, (layers, size) in shapes.items():
        device = [torch.zeros(1, size, dtype=torch.uint8)] * layers
        pools[name] = DeepSeekV4PagedHostPool(name, device, size, len(KEYS), 256, pin_memory=False)
    return pools


def with_draft() -> dict:
    return {"kv": keys_and_values(), "draft": keys_and_values()}


def needed(name: str, pool) -> tuple[list[str], torch.Tensor]:
    """Keys and indices of the pages of a pool that a hit of all `KEYS` needs."""
    keys = KEYS[-1:] if name in TRAILING else KEYS
    return keys, torch.arange(len(keys) * pool.page_size)


def contents(name: str, pool) -> torch.Tensor:
    return torch.cat([pool.get_data_page(int(index)).view(torch.uint8) for index in needed(name, pool)[1][:: pool.page_size]])


class Groups(SglangFixture, unittest.TestCase):
    def ranks(self, node: int, pools: list[dict], *, pp_size: int = 1, is_mla: bool = False, **weft) -> list[Cache]:
        settings = Settings.read(self.weft(node, revision=self.id(), verify_share=0, **weft))
        store = torch.distributed.HashStore()
        tp_size = len(pools) // pp_size
        caches = []
        for rank, own in enumerate(pools):
            config = HiCacheStorageConfig(
                tp_rank=rank % tp_size,
                tp_size=tp_size,
                pp_rank=rank // tp_size,
                pp_size=pp_size,
                attn_cp_rank=0,
                attn_cp_size=1,
                is_mla_model=is_mla,
                enable_storage_metrics=False,
                is_page_first_layout=False,
                model_name="tiny",
                extra_config={"interface_v1": 1},
            )
            weights = Weights(lambda: "random", "", has_computed=False)
            session = Session(
                config, settings, own, Engine(sources=SOURCES, window=PAGE), Ranks(config, store), weights, Counter()
            )
            session.start(lambda _where, error: self.fail(error))
            self.addCleanup(session.close)
            caches.append(Cache(session))
        for cache in caches:
            await_attached(cache.session)
        return caches

    def share(self, makers: list, *, contracts: int = 1, replicated=(), **settings) -> None:
        """One engine stores a prefix, and another loads it on the other node. Only the first rank stores `replicated` pools."""
        there, here = ([make() for make in makers] for _ in range(2))
        writers = self.ranks(1, there, is_mla=bool(replicated), **settings)
        readers = self.ranks(2, here, is_mla=bool(replicated), **settings)
        for rank, pools in enumerate(there):
            for pool in pools.values():
                for buffer in () if pool.kv_buffer is None else pool.kv_buffer:
                    # Without the highest bit of its exponent, a number is finite.
                    buffer.view(torch.uint8).random_().bitwise_and_(0xBF)
            for name, pool in reversed(pools.items()):
                if rank == 0 or name not in replicated:
                    keys, indices = needed(name, pool)
                    self.assertEqual(writers[rank].store(name, keys, indices), len(keys))
        for rank, (reader, pools) in enumerate(zip(readers, here, strict=True)):
            self.assertEqual(len({pages.client for pages in reader.session.pages.values()}), contracts)
            self.await_hit(reader, pools)
            for name, pool in pools.items():
                keys, indices = needed(name, pool)
                self.assertEqual(reader.load(name, keys, indices), len(keys))
                self.assertTrue(torch.equal(contents(name, pool), contents(name, there[0 if name in replicated else rank][name])))

    def await_hit(self, reader: Cache, pools: dict) -> None:
        policies = {name: PoolHitPolicy.TRAILING_PAGES if name in TRAILING else PoolHitPolicy.ALL_PAGES for name in pools}
        transfers = [PoolTransfer(name, keys=["any"], hit_policy=policy) for name, policy in policies.items() if name != "kv"]
        await_that("the directory knows", lambda: reader.find(KEYS, transfers).kv_hit_pages == len(KEYS))
        self.assertEqual(reader.find(KEYS[:-1], transfers).kv_hit_pages, 0 if TRAILING & pools.keys() else len(KEYS) - 1)

    def test_a_draft_model(self):
        self.share([with_draft] * 2)

    def test_a_draft_model_on_the_last_stage(self):
        self.share([lambda: {"kv": keys_and_values()}, with_draft], pp_size=2)

    def test_heads_of_a_draft_model_beside_mla(self):
        if hasattr(HiCacheStorage, "rank_keyed_mha_drafts"):
            self.share([with_draft] * 2, replicated={"kv"}, contracts=2)
        else:
            self.assertRaisesRegex(UnsupportedError, "upgrade SGLang", self.share, [with_draft] * 2, replicated={"kv"})

    def test_states_of_each_rank_beside_mla(self):
        self.share([lambda: {"kv": keys_and_values(), "mamba": states()}] * 2, replicated={"kv"}, tails=True)

    def test_deepseek_v4(self):
        self.share([deepseek_v4] * 2, replicated=set(deepseek_v4()))


if __name__ == "__main__":
    unittest.main(verbosity=2)
