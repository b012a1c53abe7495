"""Pools of models that SGLang only runs on GPUs, shared by weft across nodes: states of recurrent layers, which exist for some
ends of a prefix only, and an index for every page, as sparse attention needs.

The pools are SGLang's own, except for the index, which has the shape of keys and values here. Their contents are random.
"""

import unittest

import torch
from sglang.srt.mem_cache.device_pool_info import KVBufferLayout, KVBuffers, MambaStateBufferInfo, MHABufferInfo
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig, PoolHitPolicy, PoolName, PoolTransfer
from sglang.srt.mem_cache.pool_host.mamba import MambaPoolHost
from sglang.srt.mem_cache.pool_host.mha import MHATokenToKVPoolHost
from weft_kv.sglang import WeftStorage

import cpu_hicache  # noqa: F401 - lets pools be made on a CPU
from processes import await_that
from sglang_fixture import SglangFixture

PAGE = 32
SLOTS = 8
PAGES = [f"{page:064x}" for page in range(SLOTS)]


def keys_and_values() -> MHATokenToKVPoolHost:
    """A pool of keys and values with room for all pages."""
    device = tuple(torch.zeros(PAGE * SLOTS, 2, 16, dtype=torch.bfloat16) for _ in range(2))
    places = torch.tensor([layer.data_ptr() for layer in device], dtype=torch.uint64)
    buffers = KVBuffers(k=device, v=device, k_data_ptrs=places, v_data_ptrs=places, layout=KVBufferLayout.NHD)
    info = MHABufferInfo(
        buffers=buffers, page_size=PAGE, head_num=2, head_dim=16, v_head_dim=16, dtype=torch.bfloat16, device=torch.device("cpu")
    )
    return MHATokenToKVPoolHost(
        info, 2.0, 0, PAGE, "layer_first", pin_memory=False, device_capacity_tokens=PAGE * SLOTS, start_layer=0, end_layer=2
    )


def states() -> MambaPoolHost:
    """A pool of states with a slot for each page."""
    info = MambaStateBufferInfo(temporal=torch.zeros(3, SLOTS, 4, 5), conv=(torch.zeros(3, SLOTS, 7, dtype=torch.bfloat16),))
    return MambaPoolHost(info, 2.0, 0, device_capacity=SLOTS, pin_memory=False, layout="page_first")


def await_attached(session) -> None:
    client = await_that("the ranks agree", session.access).client
    await_that("all pools are shared", lambda: client.attached and all(one.client.attached for one in session.pages.values()))


class Engine:
    """The pools of an SGLang, and its storage backend."""

    def __init__(self, model: str, weft: dict) -> None:
        config = HiCacheStorageConfig(
            tp_rank=0,
            tp_size=1,
            pp_rank=0,
            pp_size=1,
            attn_cp_rank=0,
            attn_cp_size=1,
            is_mla_model=False,
            enable_storage_metrics=False,
            is_page_first_layout=False,
            model_name=model,
            extra_config={"interface_v1": 1, "weft": weft},
        )
        self.pools = {PoolName.KV: keys_and_values(), PoolName.MAMBA: states(), PoolName.INDEXER: keys_and_values()}
        self.storage = WeftStorage(config, {})
        self.storage.register_mem_pool_host(self.pools[PoolName.KV])
        for name, pool in self.pools.items():
            self.storage.register_mem_host_pool_v2(pool, name)
        self.storage.on_host_pools_registered()
        await_attached(self.storage._cache.session)  # noqa: SLF001

    def ends(self, pages: int) -> int:
        """Number of leading pages, out of `pages`, for which the state after the last one can be loaded, too."""
        state = PoolTransfer(name=PoolName.MAMBA, keys=["any"], hit_policy=PoolHitPolicy.TRAILING_PAGES)
        found = self.storage.batch_exists_v2(PAGES[:pages], [state])
        assert found.restorable_prefix_pages == ([found.kv_hit_pages] if found.kv_hit_pages else []), found
        return found.kv_hit_pages

    def indexed(self) -> int:
        """Number of leading pages that can be loaded with their index."""
        return self.storage.batch_exists_v2(PAGES, [PoolTransfer(name=PoolName.INDEXER)]).kv_hit_pages

    def state_after(self, page: int, slot: int) -> PoolTransfer:
        return PoolTransfer(name=PoolName.MAMBA, keys=[PAGES[page]], host_indices=torch.tensor([slot]))


class Pools(SglangFixture, unittest.TestCase):
    def engine(self, node: int) -> Engine:
        engine = Engine(str(self.root / "model"), self.weft(node, verify_share=0))
        self.addCleanup(engine.storage.close)
        return engine

    def test_a_prefix_ends_at_a_state_and_both_are_loaded_unchanged(self):
        one, two = self.engine(1), self.engine(2)
        tokens = torch.arange(PAGE * 6)
        one.pools[PoolName.KV].kv_buffer.normal_()
        for buffer in one.pools[PoolName.MAMBA].kv_buffer:
            buffer.normal_()
        self.assertEqual(one.storage.batch_set_v1(PAGES[:6], tokens), [True] * 6)
        self.assertEqual(two.ends(6), 0, "there is no state yet")
        for page, slot in ((1, 0), (4, 3)):
            self.assertEqual(one.storage.batch_set_v2([one.state_after(page, slot)]), {PoolName.MAMBA: [True]})

        await_that("the directory knows", lambda: two.ends(8) == 5)
        self.assertEqual([two.ends(pages) for pages in (6, 5, 4, 2, 1)], [5, 5, 2, 2, 0])
        self.assertEqual(two.storage.batch_get_v1(PAGES[:5], tokens[: PAGE * 5]), [True] * 5)
        self.assertEqual(two.storage.batch_get_v2([two.state_after(4, 6)]), {PoolName.MAMBA: [True]})
        self.assertEqual(two.storage.batch_get_v2([two.state_after(2, 7)]), {PoolName.MAMBA: [False]}, "a page is no state")
        there, here = (engine.pools[PoolName.KV].kv_buffer[:, :, : PAGE * 5] for engine in (one, two))
        self.assertTrue(torch.equal(there, here))
        for there, here in zip(one.pools[PoolName.MAMBA].kv_buffer, two.pools[PoolName.MAMBA].kv_buffer, strict=True):
            self.assertTrue(torch.equal(there[3], here[6]))
            self.assertFalse(here[7].any())

    def test_every_page_needs_its_index_and_pools_with_the_same_names_are_separate(self):
        one, two = self.engine(1), self.engine(2)
        for pool in (PoolName.KV, PoolName.INDEXER):
            one.pools[pool].kv_buffer.normal_()
        self.assertEqual(one.storage.batch_set_v1(PAGES, torch.arange(PAGE * SLOTS)), [True] * SLOTS)
        index = PoolTransfer(name=PoolName.INDEXER, keys=PAGES[:4], host_indices=torch.arange(PAGE * 4))
        self.assertEqual(one.storage.batch_set_v2([index]), {PoolName.INDEXER: [True] * 4})
        await_that("the directory knows", lambda: two.indexed() == 4)
        self.assertEqual(two.storage.batch_get_v2([index]), {PoolName.INDEXER: [True] * 4})
        there, here = (engine.pools[PoolName.INDEXER].kv_buffer[:, :, : PAGE * 4] for engine in (one, two))
        self.assertTrue(torch.equal(there, here))


if __name__ == "__main__":
    unittest.main(verbosity=2)
