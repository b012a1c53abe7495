"""Agents on the KV caches of large models, with the flags of their vendors' recipes. `make recipes` prints the results.

vLLM's scheduler and block pool, and a real node. Pages have the real numbers of tokens, and their contents are not checked.
"""

import dataclasses
import json
import os
import unittest
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import torch
from vllm.v1.core import single_type_kv_cache_manager as managers
from vllm.v1.kv_cache_interface import AttentionSpec

import ranks
from engine import CONFIG, Engine
from fixture import Fixture, ids
from node import Node, await_that
from shapes import INDEXED, SHAPES, Layer, Shape, attention, latent

FIRST, TURNS, INPUT, RESPONSE = 24_000, 5, 4000, 440
"""Tokens of an agent's first prompt, its further turns, and the tokens of each one's input and response."""
CONTEXT = 1 << 16
SIZES = {"max_model_len": CONTEXT, "max_num_batched_tokens": 16384}


class Recipe(NamedTuple):
    shape: Shape
    token_bytes: float
    """Of all ranks, with what they repeat counted once."""
    checkpoint_bytes: int
    """Of those in a turn that the next one may hit: a state after the prompt, or windows after prompt and response."""


def kimi(**settings) -> Shape:
    """Three recurrent layers for each latent one. A rank's state fills a page, whose tokens have 16 bytes."""
    state = Layer("state", {"shapes": ((1, 8), (6140,)), "dtypes": ("bfloat16", "float32"), "page_size_padded": 1536 * 16})
    return Shape("", "", 1536, [state] * 3 + [latent(8, "bfloat16")], {"tensor_parallel_size": 8} | settings, pages=400)


KIMI = Recipe(kimi(prefix_match_unit=128, decode_context_parallel_size=8), 16, 8 * 3 * 1536 * 16)
V4 = Recipe(
    SHAPES["v4"]._replace(settings={"max_num_batched_tokens": 1024}, pages=2400),
    2 * (64 * (584 + 132) + 2 * 584) / 256,
    2 * 2 * (128 * 584 + 8 * 4 * (2048 + 512) + 128 * 4 * 1024),
)
MINIMAX = Recipe(Shape("", "", 128, INDEXED, {"tensor_parallel_size": 4}, pages=1200), 4 * 256 + 128, 0)
GPT_OSS = Recipe(Shape("", "", 16, [attention(1, 64, window=128), attention(1, 64)], {}, pages=12_000), 256, 2 * 128 * 256)


def only_samples(rank, name: str, first: int, count: int) -> list[int]:
    return [7] * (first + count == rank.core.scheduler.requests[name].num_tokens)


class Recipes(Fixture):
    memory = "160MiB"

    def setUp(self):
        super().setUp()
        sizes = {"num_attention_heads": 16, "hidden_size": 64, "num_key_value_heads": 4, "max_position_embeddings": CONTEXT}
        self.config = CONFIG | sizes
        self.enterContext(mock.patch.object(ranks.Rank, "compute", only_samples))

    def shaped(self, shape: Shape, **config) -> Engine:
        (self.model / "config.json").write_text(json.dumps(self.config | config))
        settings = {"block_size": shape.page_tokens, "num_gpu_blocks_override": shape.pages} | SIZES | shape.settings
        transfer = self.node.engine("one", deadline=30.0, load_deadline=30.0, staging_bytes=4 << 20)
        engine = self.start(transfer, executor=ranks.executor(shape, [str(self.node.socket)]), **settings)
        halves = [engine.core.scheduler.connector, *(worker.connector.kv_connector for worker in engine.workers)]
        await_that("all are ready", lambda: all(half.attached for half in halves) and not self.node.is_populating())
        return engine

    def ask(self, engine: Engine, prompt: list[int], tokens: int = 2, *, empties: bool = True) -> int:
        name = engine.add(list(prompt), tokens)
        engine.finish()
        self.assertTrue(not empties or engine.core.reset_prefix_cache())
        return engine.cached[name]

    def agent(self, engine: Engine, seed: int, *, empties: bool) -> int:
        """Return the tokens that its turns compute after the first."""
        context, computed = [], []
        for turn, tokens in enumerate([FIRST] + [INPUT] * TURNS):
            context += ids(seed + turn, tokens)
            computed.append(len(context) - self.ask(engine, context, RESPONSE, empties=empties))
            context += [7] * RESPONSE
        return sum(computed[1:])

    def check(self, title: str, recipe: Recipe, bytes_max: float = 1.25, **config):
        engine = self.shaped(recipe.shape, **config)
        loading = self.agent(engine, 100, empties=True)
        least = (FIRST + RESPONSE + TURNS * (INPUT + RESPONSE)) * recipe.token_bytes + (1 + TURNS) * recipe.checkpoint_bytes
        stored = self.node.metric("weft_node_stored_bytes_total") / least
        computed = loading / self.agent(engine, 200, empties=False)
        with Path(os.environ.get("RECIPES_TABLE", os.devnull)).open("a") as table:
            print(f"| {title} | {computed:.2f} | {stored:.2f} |", file=table)
        self.assertLessEqual(computed, 1.02)
        self.assertTrue(0.9 < stored <= bytes_max, stored)

    def exporting_states(self):
        """On GPUs, the kernels of KDA write a state in the middle of a step, so vLLM does not end the step there."""
        declare, rule = ranks.declare, {"num_prefill_checkpoint_blocks": 1, "prefill_checkpoint_alignment": 16}

        def exporting(layer, *more):
            declared = declare(layer, *more)
            if layer.kind != "state":
                return declared
            if hasattr(declared, "prefill_checkpoint_alignment"):
                return dataclasses.replace(declared, **rule)
            return dataclasses.replace(declared, manager_config=declared.manager_config.replace_params(**rule))

        return mock.patch.object(ranks, "declare", exporting)

    def test_kimi_k3(self):
        with self.exporting_states():
            title = "Kimi K3 | vLLM, TP 8, DCP 8, `--prefix-match-unit 128`"
            self.check(title, KIMI, num_key_value_heads=1)

    def test_deepseek_v4(self):
        self.check("DeepSeek V4 | vLLM, a rank of DP", V4)

    def test_minimax_m3(self):
        self.check("MiniMax-M3 | vLLM, TP 4", MINIMAX)

    def test_gpt_oss(self):
        self.check("gpt-oss-120b | vLLM, one GPU", GPT_OSS, num_key_value_heads=1)

    def test_the_old_states_of_a_busy_agent_displace_no_paused_one(self):
        self.node.stop()
        self.node = Node(self.folder / "small", "12MiB")
        self.addCleanup(self.node.stop)
        with self.exporting_states():
            engine = self.shaped(kimi(), num_key_value_heads=1)
        paused = [ids(seed, 30_000) for seed in range(5)]
        for prompt in paused:
            self.ask(engine, prompt)
        for turn in range(1, 31):
            self.ask(engine, ids(9, 2000 * turn), empties=turn == 30)
        self.assertEqual([self.ask(engine, prompt) for prompt in reversed(paused)], [30_000 // 1536 * 1536] * 5)

    def test_a_document_hits_with_a_drafter_that_has_pages_only_at_the_ends_of_steps(self):
        declare = ranks.declare
        drafts = {"num_speculative_tokens": 7, "max_in_flight_steps": 2, "num_lookahead_tokens": 8}

        def drafting(layer, *more):
            # Before vLLM 0.35, such a drafter has an ordinary window.
            if not layer.window or not hasattr(managers, "DFlashSlidingWindowManager"):
                return declare(layer, *more)
            spec = AttentionSpec(block_size=64, num_kv_heads=2, head_size=4, dtype=torch.bfloat16)
            return managers.DFlashSlidingWindowManager.layer_config(spec, sliding_window=layer.window, **drafts)

        with mock.patch.object(ranks, "declare", drafting):
            engine = self.shaped(Shape("", "", 64, [attention(2, 4), attention(2, 4, window=2048)], {}, pages=3000))
        hits = [self.ask(engine, ids(0, 6000) + ids(question, 300)) for question in (1, 2, 3)]
        self.assertEqual(hits, [0, 0, 6000 // 64 * 64])


if __name__ == "__main__":
    unittest.main(verbosity=2)
