"""weft below a real Dynamo with real vLLM workers. Run by `make dynamo`."""

import random
import tempfile
import time
import unittest
from pathlib import Path

import tiny_model

from stack import Stack

TOKENS, IN_BLOCKS = 650, 640
PROMPTS = [random.Random(seed).choices(range(3, tiny_model.MERGED), k=TOKENS) for seed in range(100)]
"""Prompts without a common prefix."""
PROMPT, OTHERS = PROMPTS[0], PROMPTS[1:]
NIXL = {"kv_connector": "NixlConnector", "kv_role": "kv_both", "kv_buffer_device": "cpu"}
LOADED = "weft_node_loaded_tokens_total"
SETTLED = 2.0
"""Seconds in which events reach the router, for checks that its choice stays the same."""


def tokens(answer: dict) -> list[int]:
    return answer["nvext"]["completion_token_ids"]


def several(*connectors: dict) -> dict:
    return {"kv_connector": "MultiConnector", "kv_role": "kv_both", "kv_connector_extra_config": {"connectors": connectors}}


class Dynamo(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)
        tiny_model.make(cls.folder / "model")
        cls.answers = {}
        """The first answer to `PROMPT`: that of a worker that has computed all of it, unless that test is left out."""

    def stack(self, name: str) -> Stack:
        stack = Stack(name, self.folder, self.folder / "model")
        self.addCleanup(stack.stop)
        return stack

    def assert_same_tokens(self, answer: dict) -> None:
        self.assertEqual(len(tokens(answer)), 24)
        self.assertEqual(tokens(answer), self.answers.setdefault("first", tokens(answer)))

    def loaded(self, stack: Stack, node: int) -> float:
        return stack.metric(node, f'{LOADED}{{model="tiny",source="host"}}')

    def test_1_the_router_follows_what_a_node_stores_and_evicts(self):
        stack = self.stack("aggregated")
        for number in (1, 2):
            stack.start_worker(number, stack.start_node(number))
        workers = set()

        def chosen() -> int:
            return stack.choice(PROMPT)["decode_worker_id"]

        def both_serve() -> bool:
            time.sleep(0.5)
            workers.add(chosen())
            return len(workers) == 2

        stack.await_that("the router knows both workers", both_serve)
        whole, front = workers
        # With the front of the prompt on its device, the other worker is the router's choice unless it knows better.
        stack.complete(PROMPT[:130], front)
        stack.await_that("the router prefers the front to nothing", lambda: all(chosen() == front for _ in range(10)))
        self.assert_same_tokens(stack.complete(PROMPT, whole))
        others = iter(OTHERS)

        def displace() -> None:
            for _ in range(2):
                stack.complete(next(others), whole)

        displace()
        time.sleep(SETTLED)
        self.assertEqual({chosen() for _ in range(10)}, {whole})
        before = self.loaded(stack, 1) + self.loaded(stack, 2)
        again = stack.complete(PROMPT)
        self.assertEqual(again["nvext"]["worker_id"]["decode_worker_id"], whole)
        self.assertEqual(again["usage"]["prompt_tokens_details"]["cached_tokens"], IN_BLOCKS)
        self.assertEqual(self.loaded(stack, 1) + self.loaded(stack, 2) - before, IN_BLOCKS)
        self.assert_same_tokens(again)

        # Prompts that are used again, too, since the node keeps those longer.
        for prompt in list(others)[:20]:
            for _ in range(2):
                stack.complete(prompt, whole)
        stack.await_that("the router knows of the eviction", lambda: all(chosen() == front for _ in range(10)))
        evicted = stack.complete(PROMPT, whole)["usage"].get("prompt_tokens_details") or {}
        self.assertLess(evicted.get("cached_tokens", 0), 192)

    def test_2_prefill_and_decode_with_weft_before_nixl(self):
        self.disaggregated("weft-first", lambda weft: several(weft, NIXL))

    def test_3_prefill_and_decode_with_weft_after_nixl(self):
        self.disaggregated("nixl-first", lambda weft: several(NIXL, weft))

    def disaggregated(self, name: str, beside) -> None:
        stack, prefill, decode = self.stack(name), 1, 2
        stack.start_worker(prefill, beside(stack.start_node(prefill)), disaggregation_mode="prefill")
        stack.start_worker(decode, beside(stack.start_node(decode)), disaggregation_mode="decode")

        def is_disaggregated() -> bool:
            time.sleep(1)
            workers = stack.complete(OTHERS[0][:40])["nvext"]["worker_id"]
            return workers.get("prefill_worker_id") not in {None, workers["decode_worker_id"]}

        stack.await_that("one worker prefills, and the other decodes", is_disaggregated)
        self.assert_same_tokens(stack.complete(PROMPT))
        for prompt in OTHERS[1:3]:
            stack.complete(prompt)
        self.assertEqual([self.loaded(stack, node) for node in (prefill, decode)], [0, 0])
        self.assert_same_tokens(stack.complete(PROMPT))
        # Both nodes have the prompt, but the worker that decodes gets it over NIXL.
        self.assertEqual([self.loaded(stack, node) for node in (prefill, decode)], [IN_BLOCKS, 0])
        for node in (prefill, decode):
            self.assertGreaterEqual(stack.metric(node, "weft_node_stored_blocks_total"), 3 * IN_BLOCKS // 64)
            self.assertEqual(stack.metric(node, "weft_node_off_engines"), 0)


if __name__ == "__main__":
    unittest.main(verbosity=2)
