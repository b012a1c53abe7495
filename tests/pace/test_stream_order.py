"""Copies are in order with the steps of a device that works late: with chats, aborts, preemptions, probes and write-backs."""

import dataclasses
import random
import unittest
from unittest import mock

from serving import serving

# isort: split
from weft_kv.vllm.worker import WorkerHalf

from device import SAMPLED
from hosts import LLAMA_70B

HOST = dataclasses.replace(LLAMA_70B, device_tokens=12_288)


def without_wait(method: str):
    real = getattr(WorkerHalf, method)
    return mock.patch.object(WorkerHalf, method, lambda *args: real(*args[:-1], None))


class StreamOrder(unittest.TestCase):
    def wrong_pages(self, seed: int, **weft) -> int:
        dice = random.Random(seed)
        with serving(HOST, 2, weft, max_num_batched_tokens=1024) as engine:
            chats, requests = [[] for _ in range(30)], engine.core.scheduler.requests
            for _ in range(900):
                if len(requests) < 14:
                    chat, tokens = dice.choice(chats), dice.randrange(1, 90)
                    if len(chat) > 2000:
                        chat.clear()
                    chat += dice.choices(range(500), k=dice.randrange(30, 200) if chat else 1000)
                    engine.add(list(chat), tokens=tokens)
                    chat += [SAMPLED] * tokens
                if dice.random() < 0.1:
                    engine.core.abort_requests([dice.choice([name for name in requests if name in engine.answers])])
                engine.step()
            engine.finish()
            self.assertGreater(engine.device.counts["loaded"], 0)
            return engine.worker.read["wrong"]

    def test_no_page_is_wrong(self):
        for seed in range(3):
            self.assertEqual(self.wrong_pages(seed, verify_share=0.05, write_back=seed > 0), 0)

    def test_pages_are_wrong_if_saves_or_loads_do_not_wait_for_the_engine(self):
        for method in ("_save", "_load"):
            with self.subTest(method), without_wait(method):
                self.assertTrue(any(self.wrong_pages(seed, write_back=False) for seed in range(3)))
