"""The linker's copies for the models that SGLang does not run on a CPU. The pools are its own, with random contents.

The ranks of an engine are in one process.
"""

import os
import unittest
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import torch
from sglang.srt.configs.mamba_utils import Mamba2CacheParams, Mamba2StateShape
from sglang.srt.layers.linear import QKVParallelLinear
from sglang.srt.layers.radix_attention import RadixAttention
from sglang.srt.mem_cache import memory_pool
from sglang.srt.mem_cache.deepseek_v4_memory_pool import DeepSeekV4TokenToKVPool
from sglang.srt.mem_cache.hicache_storage import HiCacheStorageConfig
from sglang.srt.mem_cache.unified_cache.component_type import ComponentType
from sglang.srt.runtime_context import get_parallel, reset_context
from sglang.srt.server_args import ServerArgs, set_global_server_args_for_scheduler
from weft_kv.settings import Settings
from weft_kv.sglang.engine import Engine
from weft_kv.sglang.linker.description import describe
from weft_kv.sglang.linker.orders import Scope
from weft_kv.sglang.linker.rank import Rank
from weft_kv.sglang.ranks import Ranks
from weft_kv.sglang.session import Session
from weft_kv.sglang.weights import Weights

from processes import await_that
from sglang_fixture import SglangFixture
from test_sglang_pools import await_attached

PAGE = 64
PAGES = 8
NAMES = [f"{page:064x}" for page in range(3)]
SAVED, LOADED = [5, 1, 7], [2, 3, 6]
"""Numbers of the pages. A tail has only the last."""
USUAL = {"size": PAGES * PAGE, "page_size": PAGE, "dtype": torch.bfloat16, "device": "cpu", "enable_memory_saver": False}
LATENT = {"kv_lora_rank": 96, "qk_rope_head_dim": 32}
SMALL_STATE = {"intermediate_size": 256, "n_groups": 1, "num_heads": 4, "head_dim": 64, "state_size": 24}
QWEN_STATE = {"intermediate_size": 2048, "n_groups": 4, "num_heads": 16, "head_dim": 128, "state_size": 128}
"""Of one of four ranks of Qwen3.5-397B."""


def cache_of(pool, *tails: ComponentType, state=None) -> SimpleNamespace:
    allocator = SimpleNamespace(get_kvcache=lambda: pool, state=state)
    drafts = {"mtp_draft_device_pools": (), "sidecar_draft_device_pools": ()}
    params = SimpleNamespace(token_to_kv_pool_allocator=allocator, page_size=pool.page_size, **drafts)
    return SimpleNamespace(pool=pool, params=params, components={ComponentType.FULL, *tails})


def latent() -> SimpleNamespace:
    return cache_of(memory_pool.MLATokenToKVPool(**USUAL, **LATENT, layer_num=3))


def sparse() -> SimpleNamespace:
    return cache_of(memory_pool.DSATokenToKVPool(**USUAL, **LATENT, layer_num=3, index_head_dim=128, kv_cache_dim=128))


def glm() -> SimpleNamespace:
    sizes = {"kv_lora_rank": 512, "qk_rope_head_dim": 64, "index_head_dim": 128, "kv_cache_dim": 656}
    return cache_of(memory_pool.DSATokenToKVPool(**USUAL | {"dtype": torch.float8_e4m3fn}, **sizes, layer_num=3))


def minimax() -> SimpleNamespace:
    layers = {"dense_layer_ids": [0], "sparse_layer_ids": [1, 2], "disable_value_sparse_layer_ids": [2]}
    heads = {"head_num": 1, "head_dim": 32, "idx_head_dim": 16}
    return cache_of(memory_pool.MiniMaxSparseKVPool(**USUAL, **heads, **layers, start_layer=0, end_layer=3))


def recurrent(state: dict = SMALL_STATE, head_dim: int = 32, **attention) -> SimpleNamespace:
    shape = Mamba2StateShape.create(tp_world_size=1, conv_kernel=4, **state)
    requests = memory_pool.HybridReqToTokenPool(
        size=2,
        mamba_size=PAGES,
        mamba_spec_state_size=2,
        row_width=PAGE,
        device="cpu",
        enable_memory_saver=False,
        cache_params=Mamba2CacheParams(shape=shape, layers=[0, 1]),
        mamba_layer_ids=[0, 1],
        enable_mamba_extra_buffer=False,
    )
    layers = {"full_attention_layer_ids": [2], "mamba_pool": requests.mamba_pool}
    pool = memory_pool.HybridLinearKVPool(**USUAL, head_num=1, head_dim=head_dim, **layers, **attention)
    return cache_of(pool, ComponentType.MAMBA, state=requests.state)


def deepseek_v4() -> SimpleNamespace:
    tokens = PAGES * 256
    pool = DeepSeekV4TokenToKVPool(
        max_num_reqs=2,
        swa_size=tokens,
        c4_size=tokens // 4,
        c128_size=tokens // 128,
        c4_state_pool_size=PAGES * 8,
        c128_state_pool_size=PAGES * 128,
        page_size=256,
        swa_page_size=256,
        dtype=torch.float8_e4m3fn,
        c4_state_dtype=torch.float32,
        c128_state_dtype=torch.float32,
        qk_nope_head_dim=448,
        qk_rope_head_dim=64,
        indexer_head_dim=128,
        layer_num=3,
        device="cpu",
        enable_memory_saver=False,
        compression_ratios=[0, 4, 128],
    )
    return cache_of(pool, ComponentType.SWA)


def attention_with(heads: int, ranks: int) -> torch.nn.Module:
    with get_parallel().override(tp_size=ranks, attn_tp_size=ranks, moe_tp_size=ranks, tp_rank=0):
        projection = QKVParallelLinear(64, 32, 8, heads)
    return torch.nn.ModuleList([projection, RadixAttention(8 // ranks, 32, 1.0, 1, layer_id=0)])


def buffers_in(rank: Rank) -> Iterator[tuple[int, torch.Tensor]]:
    """Yields each, after the number of its pages that a hit needs."""
    for name, pool in rank.pools.items():
        for buffer in pool.buffers:
            yield len(NAMES) if name == "kv" else 1, buffer.rows


class DevicePools(SglangFixture, unittest.TestCase):
    memory = "64MiB"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.addClassCleanup(reset_context)
        set_global_server_args_for_scheduler(ServerArgs(model_path="dummy", device="cpu", page_size=PAGE))

    def ranks(self, node: int, make: Callable, size: int, model: torch.nn.Module) -> tuple[list[Rank], Scope]:
        settings, store = Settings.read(self.weft(node, revision=self.id(), tails=True)), torch.distributed.HashStore()
        ranks, sessions = [], []
        for number in range(size):
            cache = make()
            pools, repeats = describe(cache.params, cache.components, model, size)
            config = HiCacheStorageConfig(number, size, 0, 1, 0, 1, repeats > 1, False, False, "pools")  # noqa: FBT003
            engine, weights = Engine(window=128, repeats=repeats), Weights(lambda: "any", "", has_computed=False)
            session = Session(config, settings, pools, engine, Ranks(config, store), weights, Counter())
            session.start(lambda where, error: self.fail(f"{where}: {error}"))
            self.addCleanup(session.close)
            ranks.append(Rank(session, engine, pools))
            sessions.append(session)
        for session in sessions:
            await_attached(session)
        return ranks, Scope(sessions[0].access().revision, bytes(8))

    def share(self, make: Callable, size: int = 2, repeats: int = 2, heads: int = 8) -> dict[str, list[int]]:
        """Each rank at another node gets its bytes. Returns how many each rank has stored of each pool."""
        model = attention_with(heads, size)
        writers, scope = self.ranks(1, make, size, model)
        for number, rank in enumerate(writers):
            for name, pool in rank.pools.items():
                chance = torch.Generator().manual_seed(number if name == "mamba" else number // repeats)
                for buffer in pool.buffers:
                    # These bytes make finite numbers of every type.
                    buffer.rows.random_(1, 64, generator=chance)
        needed = {name: slice(0 if name == "kv" else -1, None) for name in writers[0].pools}
        stored = {
            name: [rank.save(scope, name, NAMES[part], SAVED[part]).stored_bytes for rank in writers]
            for name, part in needed.items()
        }

        readers, scope = self.ranks(2, make, size, model)
        for writer, reader in zip(writers, readers, strict=True):
            for _, rows in buffers_in(reader):
                rows.zero_()
            for name, part in needed.items():
                await_that("it is loaded", lambda: reader.load(scope, name, NAMES[part], LOADED[part]))  # noqa: B023
            for (count, ours), (_, theirs) in zip(buffers_in(reader), buffers_in(writer), strict=True):
                self.assertTrue(ours[LOADED[-count:]].equal(theirs[SAVED[-count:]]))
                self.assertEqual(ours.any(1).nonzero().flatten().tolist(), LOADED[-count:])
        return stored

    def test_latent_attention_is_stored_once(self):
        self.assertEqual(self.share(latent), {"kv": [len(NAMES) * PAGE * 3 * 128 * 2, 0]})

    def test_sparse_attention_has_its_index_in_the_block(self):
        self.assertEqual(self.share(sparse), {"kv": [len(NAMES) * PAGE * 3 * (128 * 2 + 132), 0]})

    def test_minimax_has_keys_and_values_of_its_index(self):
        self.assertEqual(self.share(minimax, repeats=1), {"kv": [len(NAMES) * PAGE * (3 * 2 * 32 + 3 * 16) * 2] * 2})

    def test_two_heads_on_four_ranks_are_stored_once_and_each_rank_has_its_own_state(self):
        stored, pages = self.share(recurrent, size=4, heads=2), len(NAMES) * PAGE * 2 * 32 * 2
        self.assertEqual(stored["kv"], [pages, 0, pages, 0])
        self.assertGreater(min(stored["mamba"]), 2 * 4 * 64 * 24 * 4)

    def test_states_beside_latent_attention(self):
        stored = self.share(lambda: recurrent(use_mla=True, **LATENT))
        self.assertEqual([[bool(size) for size in stored[name]] for name in ("kv", "mamba")], [[True, False], [True, True]])

    def recipe(self, title: str, stored: dict[str, list[int]], least: int):
        ratio = sum(map(sum, stored.values())) / least
        with Path(os.environ.get("RECIPES_TABLE", os.devnull)).open("a") as table:
            print(f"| {title} | \N{EN DASH} | {ratio:.2f} |", file=table)
        self.assertTrue(1 <= ratio <= 1.25, ratio)

    def test_the_recipe_of_glm(self):
        self.recipe("GLM-5.2 | SGLang, a rank of DP attention", self.share(glm, 1, 1), len(NAMES) * PAGE * 3 * (656 + 132))

    def test_the_recipe_of_qwen(self):
        stored = self.share(lambda: recurrent(QWEN_STATE, 256), size=4, heads=2)
        state = 64 * 128 * 128 * 4 + (8192 + 2 * 16 * 128) * 3 * 2
        self.recipe("Qwen3.5-397B | SGLang, TP 4", stored, len(NAMES) * PAGE * 2 * 2 * 256 * 2 + 2 * state)

    def test_deepseek_v4_is_stored_once(self):
        stored = self.share(deepseek_v4)
        self.assertGreaterEqual(stored["kv"][0], len(NAMES) * (64 * (584 + 132) + 2 * 584))
        self.assertGreaterEqual(stored["swa"][0], 3 * 256 * 584)
        self.assertEqual([stored["kv"][1], stored["swa"][1]], [0, 0])


if __name__ == "__main__":
    unittest.main(verbosity=2)
