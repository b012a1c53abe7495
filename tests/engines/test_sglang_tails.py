"""A real SGLang with sliding windows or recurrent layers, and weft as its host tier, responds as one without."""

import unittest
from functools import partial
from typing import ClassVar

import sglang_changes
from processes import await_that
from sglang_fixture import prompt
from sglang_process import PAGE, SglangProcess
from test_sglang import WINDOWS
from test_sglang_linker import DEVICE, LONG, Unpooled

ROUNDING = 1e-3
"""Of a logprob."""
CHATS = 3 * DEVICE // 2 // LONG
"""One and a half times the size of a device."""


class Tails(Unpooled):
    """The node has about as much memory as a device."""

    def talk(self, engine: SglangProcess, prompts: list[list[int]]) -> list[dict]:
        return [engine.complete(text, 4, return_logprob=True) for text in prompts]

    def next_turns(self, prompts: list[list[int]], responses: list[dict]) -> list[list[int]]:
        """A recurrent state of this model matters only for the next two tokens."""
        return [text + response["tokens"] for text, response in zip(prompts, responses, strict=True)]

    def differences(self, got: list[dict], expected: list[dict]) -> list[float]:
        pairs = zip(got, expected, strict=True)
        return [max(abs(a - b) for a, b in zip(ours["logprobs"], theirs["logprobs"], strict=True)) for ours, theirs in pairs]

    def assert_alike(self, got: list[dict], expected: list[dict]) -> None:
        self.assertEqual([one["tokens"] for one in got], [one["tokens"] for one in expected])
        self.assertLess(max(self.differences(got, expected)), ROUNDING)

    def assert_hits(self, got: list[dict], expected: list[dict]) -> None:
        self.assert_alike(got, expected)
        self.assertEqual([one["cached"] >= LONG for one in got], [True] * len(got))

    def two_turns(self, chats: int = CHATS) -> tuple[list[list[int]], list[list[int]], list[dict]]:
        """Returns the prompts of both, and the responses to the second of an engine without a cache."""
        plain, first = self.start(disable_radix_cache=True), [prompt(LONG + 1) for _ in range(chats)]
        second = self.next_turns(first, self.talk(plain, first))
        expected = self.talk(plain, second)
        plain.stop()
        return first, second, expected

    def test_memory_adds_to_the_device_and_other_engines_get_what_only_that_has(self):
        first, second, expected = self.two_turns()
        weft = {"verify_share": 0, "model": "adds"}
        home = self.engine(weft=weft)
        self.talk(home, first)
        self.assert_hits(self.talk(home, second[:-4]), expected[:-4])
        other = self.engine(weft=weft | {"node": 2})
        self.assert_hits(self.talk(other, second[-4:]), expected[-4:])
        self.assertNotIn("weft is off", home.log.read_text())


class OneRank(Tails):
    few_tails: ClassVar[dict]
    """Settings with which the device has room for the latest tails of its chats, but not for earlier ones."""

    def test_tails_that_leave_the_device_before_their_pages_are_written_back(self):
        first, second, expected = self.two_turns(18)
        engine = self.engine(weft={"verify_share": 0, "model": "early"}, max_total_tokens=4 * DEVICE, **self.few_tails)
        missed = partial(self.cluster.metric, 1, "weft_node_missed_write_backs_total")
        before, longer = missed(), second
        self.talk(engine, first)
        # Unless a chat has branched there, later turns outdate the tail of its first one.
        self.talk(engine, [text + prompt(PAGE) for text in second])
        for _ in range(2):
            longer = [text + prompt(LONG // 4) for text in longer]
            longer = self.next_turns(longer, self.talk(engine, longer))
        branches = self.talk(engine, second)
        self.assert_alike(branches, expected)
        self.assertEqual(missed(), before)
        self.assertGreater(sum(one["cached"] >= LONG for one in branches), 0, "the node may have evicted some as unused")

    def test_responses_depend_on_the_loaded_tails(self):
        first, second, expected = self.two_turns(1)
        engine = self.engine(weft={"verify_share": 0, "model": "spoilt"}, changes=[sglang_changes.lose_tails])
        self.talk(engine, first)
        engine.forget()
        self.assertGreater(self.differences(self.talk(engine, second), expected)[0], 10 * ROUNDING)


class Windows(OneRank, unittest.TestCase):
    model = WINDOWS
    memory = "4MiB"
    few_tails: ClassVar[dict] = {"swa_full_tokens_ratio": 0.15, "chunked_prefill_size": 256}

    def test_a_shared_document_hits_from_its_third_question_on(self):
        plain, engine = self.start(), self.engine(weft={"verify_share": 0, "model": "branches", "write_back": False})
        for is_on_device in (True, False):
            with self.subTest(is_on_device=is_on_device):
                document = prompt(LONG)
                questions = [document + prompt(5 * PAGE) for _ in range(3)]
                self.talk(engine, questions[:1])
                if not is_on_device:
                    engine.forget()
                self.assertEqual(self.talk(engine, questions[1:2])[0]["cached"], 0)
                engine.forget()
                self.assert_hits(self.talk(engine, questions[2:]), self.talk(plain, questions[2:]))

    def test_a_wrong_system_prompt_is_found_although_it_has_one_checkpoint(self):
        system = prompt(6 * PAGE)
        chats = [system + prompt(8) for _ in range(20)]
        right = self.talk(self.start(), chats)
        faulty = self.engine(weft={"model": "healing"}, changes=[partial(sglang_changes.damage, -2.0)])
        self.ask(faulty, chats[0])
        faulty.stop()
        engine = self.engine(weft={"model": "healing"})
        self.assertGreater(max(self.differences(self.talk(engine, chats[:8]), right[:8])), 10 * ROUNDING)
        await_that("it is found", lambda: "stored KV deviates" in engine.log.read_text())
        self.assert_alike(self.talk(engine, chats[8:]), right[8:])


class WindowsInTwoRanks(Tails, unittest.TestCase):
    model = WINDOWS
    memory = "4MiB"
    split: ClassVar[dict] = {"tp_size": 2, "swa_full_tokens_ratio": 0.25, "chunked_prefill_size": 256}


class WindowsWithOverlappedSteps(Tails, unittest.TestCase):
    model = WINDOWS
    memory = "4MiB"
    split: ClassVar[dict] = {"disable_overlap_schedule": False}

    def start(self, model: str = "model", **settings) -> SglangProcess:
        engine = super().start(model, **settings)
        self.assertFalse(engine.get_server_info()["disable_overlap_schedule"])
        return engine


class States(OneRank, unittest.TestCase):
    """On a CPU, SGLang keeps states only with pages of one token."""

    model: ClassVar[dict] = {"family": "zaya"}
    memory = "16MiB"
    """A slot has at least 4 KiB."""
    split: ClassVar[dict] = {"page_size": 1, "max_mamba_cache_size": 64, "max_running_requests": 4}
    few_tails: ClassVar[dict] = {"mamba_max_states_per_path": 1}

    def await_cache(self, engine: SglangProcess, **request) -> None:
        def caches() -> bool:
            text = prompt(PAGE)
            tokens = self.ask(engine, text, tokens=2, **request)[1]
            self.assertFalse("weft is off" in engine.log.read_text(), engine.log.read_text()[-3000:])
            return self.ask(engine, text + tokens, tokens=1, **request)[0] > 0

        await_that("the engine uses weft", caches)


if __name__ == "__main__":
    unittest.main(verbosity=2)
