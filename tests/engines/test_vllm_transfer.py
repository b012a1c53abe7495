"""A router has one vLLM compute prompts, and send their blocks with its own `NixlConnector` to the one that decodes.

Run by `make engines`, like test_vllm.py. The router is the only part of weft that runs.
"""

import random
import signal
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import tiny_model
from processes import SUBNET, Router, await_that, metric
from server import Server, complete

TOKENS = 600
PROMPTS = [random.Random(seed).choices(range(3, tiny_model.MERGED), k=TOKENS) for seed in range(4)]
"""Prompts without a common prefix."""


def engine(role: str) -> dict:
    """Settings of a vLLM that sends or receives blocks."""
    return {
        "kv_transfer_config": {
            "kv_connector": "NixlConnector",
            "kv_role": role,
            "kv_buffer_device": "cpu",
            "kv_load_failure_policy": "recompute",
        }
    }


def handed_over(outcome: str) -> float:
    return metric(Router.admin, f'weft_router_handed_over_total{{outcome="{outcome}"}}')


class Transfer(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        root = Path(folder.name)
        tiny_model.make(root / "model")
        engines = []
        for number, role in enumerate(("kv_producer", "kv_consumer")):
            engines.append(Server(root / "model", root / f"{role}.log", f"{SUBNET}.{60 + number}", engine(role)))
            cls.addClassCleanup(engines[-1].stop)
        cls.prefills, cls.decodes = engines
        for one in engines:
            one.ready()
        # The router only uses a pair for prompts that take long to compute, so let it assume slow engines.
        endpoints = {"prefills": f"{cls.prefills.url}#prefill", "decodes": cls.decodes.url}
        router = Router(root / "router.log", endpoints, "priors.prefill_tokens_per_second=50")
        cls.addClassCleanup(router.stop)
        router.ready()

    def had_from(self, source: str) -> float:
        """Number of prompt tokens that the decoding engine has had from this source so far."""
        return metric(self.decodes.url, f'vllm:prompt_tokens_by_source_total{{engine="0",model_name="tiny",source="{source}"}}')

    def plain(self, prompt: list[int]) -> list[int]:
        """The answer of the decoding engine when it computes the whole prompt itself."""
        answer = complete(self.decodes.url, prompt, cache_salt="plain")
        self.assertEqual(answer["cached"], 0)
        return answer["tokens"]

    def test_1_the_decoding_engine_receives_the_blocks_of_the_other(self):
        answer = complete(Router.url, PROMPTS[0])
        self.assertEqual((answer["endpoint"], handed_over("stored")), ("decodes", 1))
        self.assertEqual((self.had_from("external_kv_transfer"), self.had_from("local_compute")), (TOKENS, 0))
        self.assertGreater(metric(self.decodes.url, "vllm:nixl_bytes_transferred_sum"), 0)
        self.assertEqual(answer["tokens"], self.plain(PROMPTS[0]))
        self.assertEqual((self.had_from("external_kv_transfer"), self.had_from("local_compute")), (TOKENS, TOKENS))

    def test_2_blocks_of_another_prompt_change_the_answer(self):
        # Negative control: the engine really uses the blocks that it receives.
        other = complete(self.prefills.url, PROMPTS[0], max_tokens=1, kv_transfer_params={"do_remote_decode": True})
        computed = self.had_from("local_compute")
        answer = complete(self.decodes.url, PROMPTS[1], cache_salt="control", kv_transfer_params=other["blocks"])
        self.assertEqual(self.had_from("local_compute"), computed)
        self.assertNotEqual(answer["tokens"], self.plain(PROMPTS[1]))

    def test_3_answers_are_right_after_the_prefill_engine_was_killed(self):
        stored = handed_over("stored")
        # Freeze the decoding engine, so that it does not fetch the blocks before the other engine is gone.
        self.decodes.send_signal(signal.SIGSTOP)
        with ThreadPoolExecutor() as pool:
            answering = pool.submit(complete, Router.url, PROMPTS[2])
            try:
                await_that("the prompt is computed", lambda: handed_over("stored") > stored)
                self.prefills.kill()
            finally:
                self.decodes.send_signal(signal.SIGCONT)
        self.assertEqual(answering.result()["tokens"], self.plain(PROMPTS[2]))
        self.assertGreater(metric(self.decodes.url, "vllm:nixl_num_failed_transfers_total"), 0)

        # The router does not know yet that the engine is gone.
        self.assertEqual(complete(Router.url, PROMPTS[3])["tokens"], self.plain(PROMPTS[3]))
        self.assertEqual(handed_over("missing"), 1)


if __name__ == "__main__":
    unittest.main(verbosity=2)
