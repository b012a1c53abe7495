"""A real SGLang loads only pages that it would have computed, whatever other engines and its own earlier weights have stored."""

import json
import shutil
import unittest
from functools import partial

import torch
from safetensors.torch import load_file, save_file

import sglang_changes
import tiny_model
from processes import await_that
from sglang_fixture import HIT, SglangFixture, prompt
from sglang_process import PAGE

NAMED = {"revision": "named"}
"""Gives engines one contract, whatever their files are."""


class Models(SglangFixture):
    """Variants of the model, which give other answers."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        tiny_model.make(cls.root / "retrained", seed=1)
        for name in ("copy", "edited", "rotated"):
            shutil.copytree(cls.root / "model", cls.root / name)
        # Only the second rank of two has these rows, and the contract's digest takes no sample of them.
        weights = load_file(cls.root / "model/model.safetensors")
        weights["model.layers.1.self_attn.v_proj.weight"][38:58] *= -1
        save_file(weights, cls.root / "edited/model.safetensors", {"format": "pt"})
        config = json.loads((cls.root / "model/config.json").read_text())
        config["rope_parameters"]["rope_theta"] = 50.0
        (cls.root / "rotated/config.json").write_text(json.dumps(config))

    def once(self, text: list[int], *model: str, **settings) -> tuple[int, list[int]]:
        engine = self.engine(*model, **settings)
        answer = self.ask(engine, text)
        engine.stop()
        return answer


class Settings(Models, unittest.TestCase):
    def test_harmless_differences_share(self):
        text = prompt()
        expected = self.once(text, changes=[partial(sglang_changes.record_settings, self.root / "settings")])[1]
        # Forked engines have the same addresses, but others do not.
        self.assertNotIn(" at 0x", (self.root / "settings").read_text())
        environment = partial(sglang_changes.set_environment, SGLANG_LOG_MS="1", SGLANG_SERVICE_HOST="127.0.0.9")
        harmless = {"port": 31999, "random_seed": 7, "max_total_tokens": 2048, "mem_fraction_static": 0.25, "hicache_ratio": 3.0}
        harmless |= {"max_running_requests": 3, "chunked_prefill_size": 64, "context_length": 1024, "served_model_name": "other"}
        harmless |= {"trust_remote_code": True}
        self.assertEqual(self.once(text, "copy", changes=[environment], api_key="a", **harmless), (HIT, expected))

    def test_other_differences_do_not_share_and_each_engine_has_a_cache(self):
        text = prompt()
        self.once(text, weft=NAMED)
        for model, settings in (
            ("model", {"load_format": "dummy"}),
            ("edited", {}),
            ("rotated", {}),
            ("model", {"mm_process_config": {"image": {"max_pixels": 64}}}),
            ("model", {"changes": [partial(sglang_changes.set_environment, SGLANG_NOVELTY="1")]}),
        ):
            with self.subTest(model, **settings):
                self.assertEqual(self.once(text, model, weft=NAMED, **settings)[0], 0)

    def test_the_weights_of_every_rank_count(self):
        text = prompt()
        self.once(text, tp_size=2)
        self.assertEqual(self.once(text, "edited", tp_size=2)[0], 0)

    def test_weights_without_a_fingerprint_are_cached(self):
        shutil.copytree(self.root / "model", self.root / "pickled", ignore=shutil.ignore_patterns("*.safetensors"))
        torch.save(load_file(self.root / "model/model.safetensors"), self.root / "pickled/pytorch_model.bin")
        self.engine("pickled")

    def test_unreadable_weights_need_a_name(self):
        changes = [sglang_changes.offload_a_weight]
        engine = self.start(weft=self.weft(), changes=changes)
        text = prompt()
        engine.complete(text)
        await_that("it is counted", lambda: self.unidentified("weights") == 1)
        engine.forget()
        self.assertEqual([self.ask(engine, text)[0] for _ in range(2)], [0, 0])
        engine.stop()
        self.engine(weft=NAMED, changes=changes)


class Updates(Models, unittest.TestCase):
    def test_pages_follow_the_weights(self):
        for split in ({}, {"tp_size": 2}, {"pp_size": 2}):
            with self.subTest(**split):
                text = prompt()
                edited = self.once(text, "edited", **split)[1]
                engine = self.engine(**split)
                cached, first = self.ask(engine, text)
                self.assertEqual(cached, 0)
                engine.update_from_disk(self.root / "retrained")
                cached, second = self.ask(engine, text)
                self.assertEqual(cached, 0)
                self.assertNotEqual(first, second)
                self.assertEqual(self.ask(engine, text), (HIT, second))
                (engine.update_from_disk if split else engine.update_from_tensors)(self.root / "edited")
                self.assertEqual(self.ask(engine, text), (HIT, edited), "shared with an engine that started with them")
                engine.stop()

    def test_a_flush_reveals_weights_that_were_written_directly(self):
        engine = self.engine(changes=[partial(sglang_changes.train_in_place, self.root / "train")])
        text = prompt()
        self.ask(engine, text)
        engine.complete(text)
        (self.root / "train").touch()
        engine.forget()
        self.assertEqual([self.ask(engine, text)[0] for _ in range(2)], [0, HIT])

    def test_nothing_is_stored_on_top_of_a_stale_cache(self):
        engine = self.engine()
        text = prompt()
        engine.complete(text[: 3 * PAGE + 1])
        engine.update_from_disk(self.root / "retrained", flush=False)
        before = self.unidentified("stale_cache")
        self.assertEqual(self.ask(engine, text)[0], 3 * PAGE, "from SGLang's own cache")
        cached, expected = self.ask(engine, text)
        self.assertEqual(cached, 0)
        self.assertEqual(self.ask(engine, text), (HIT, expected))
        await_that("it is counted", lambda: self.unidentified("stale_cache") == before + 1)

    def test_clearing_forgets_pages_and_a_revision_file_shares_later_ones(self):
        file = self.root / "revision"
        text = prompt()
        for shared in (0, HIT):
            file.write_text("")
            engine = self.engine(weft={"revision_file": str(file)}, tp_size=2)
            self.ask(engine, text)
            engine.clear()
            self.assertEqual([self.ask(engine, text)[0] for _ in range(2)], [0, HIT])
            file.write_text("step-1")
            engine.clear()
            self.assertEqual(self.ask(engine, text)[0], shared)
            engine.stop()

    def test_a_running_engine_attaches_and_waits_for_a_flush(self):
        text = prompt()
        expected = self.once(text)[1]
        engine = self.start(weft={})
        for _ in range(2):
            engine.complete(prompt())
            before = self.unidentified("stale_cache")
            engine.attach_weft(self.weft())
            self.assertEqual(self.ask(engine, text), (0, expected))
            await_that("it is counted", lambda before=before: self.unidentified("stale_cache") == before + 1)
            self.await_cache(engine)
            self.assertEqual(self.ask(engine, text), (HIT, expected))
            engine.detach_weft()


class Verification(Models, unittest.TestCase):
    def test_it_alone_finds_pages_of_other_engines(self):
        blind = {"changes": [sglang_changes.ignore_identity]}
        for model, settings, split in (
            ("model", {"load_format": "dummy"}, {}),
            ("retrained", {}, {}),
            ("rotated", {}, {}),
            ("edited", {}, {"tp_size": 2}),
        ):
            with self.subTest(model):
                text = prompt()
                self.once(text, model, weft=NAMED, **blind, **settings, **split)
                engine = self.engine(weft=NAMED | {"verify_share": 1}, **blind, **split)
                before = self.verifications("mismatch")
                self.assertEqual(self.ask(engine, text)[0], 0)
                self.assertIn("stored KV deviates", engine.log.read_text())
                await_that("it is counted", lambda before=before: self.verifications("mismatch") > before)
                engine.stop()

    def test_wrong_answers_end_with_the_first_verification(self):
        text = prompt()
        engine = self.engine(changes=[sglang_changes.ignore_identity])
        self.ask(engine, text)
        engine.update_from_disk(self.root / "retrained")
        answers = [self.ask(engine, text) for _ in range(11)]
        self.assertEqual([cached for cached, _ in answers[:7]], [HIT] * 6 + [HIT - PAGE])
        self.assertEqual(answers[-1], (HIT, self.once(text, "retrained")[1]))

    def test_the_cache_heals_if_one_of_three_engines_computes_wrongly(self):
        weft, system, other = {"model": "healing"}, prompt(HIT), prompt()
        chats = [system + prompt(8) for _ in range(12)]
        alone = self.start()
        right = [self.ask(alone, text)[1] for text in [*chats, other]]
        alone.stop()
        faulty = self.engine(weft=weft, changes=[partial(sglang_changes.damage, -2.0)])
        first, second = (self.engine(weft=weft | {"node": 2}) for _ in range(2))
        for text in (chats[0], other):
            self.ask(faulty, text)
        for engine, bound in ((first, 10), (second, 1)):
            answers = [self.ask(engine, text) for text in chats]
            are_wrong = [tokens != expected for (_, tokens), expected in zip(answers, right, strict=False)]
            print(f"{sum(are_wrong)} wrong responses", end=" ", flush=True)
            self.assertFalse(any(are_wrong[bound:]), are_wrong)
            self.assertEqual(answers[-1][0], HIT)
        self.assertEqual(self.ask(second, other)[1], right[-1])
        await_that("the faulty one is told", lambda: self.ask(faulty, prompt()) and "may not store" in faulty.log.read_text())

    def test_nan_is_never_served(self):
        text = prompt()
        faulty = self.start(weft=self.weft(), changes=[partial(sglang_changes.damage, float("nan"))])
        refused = partial(self.cluster.metric, 1, "weft_node_non_finite_blocks_total")
        await_that("it is refused", lambda: self.ask(faulty, text, tokens=1) and refused())
        self.assertEqual(self.once(text)[0], 0)

    def test_a_declaration_is_verified_before_it_is_trusted(self):
        text = prompt()
        other = prompt()
        expected = self.once(other, weft={"model": "declared"})[1]
        self.once(text, weft={"model": "declared"})
        for faults, hit in (([], HIT), ([partial(sglang_changes.damage, -2.0)], 0)):
            changes = [partial(sglang_changes.set_environment, SGLANG_NOVELTY=str(hit + 1)), *faults]
            engine = self.start(weft=self.weft(model="declared", harmless={"env.SGLANG_NOVELTY": None}), changes=changes)
            # If the first request came before the engine has attached, the engine would store the prompt, and never borrow it.
            self.await_cache(engine)
            checked = self.verifications() + self.verifications("mismatch")
            has_checked = lambda checked=checked: self.verifications() + self.verifications("mismatch") > checked  # noqa: E731
            await_that("it has checked", lambda engine=engine, done=has_checked: self.ask(engine, text) and done())
            cached, response = self.ask(engine, other)
            self.assertEqual((cached, response if hit else expected), (hit, expected))
            self.assertEqual("gives up the setting" in engine.log.read_text(), hit == 0)
            self.await_cache(engine)
            engine.stop()

    def test_a_thousand_honest_pages_raise_no_alarm(self):
        one = self.engine(weft={"model": "honest"})
        texts = [prompt(39 * PAGE + 25) for _ in range(25)]
        # The end of each is computed token by token.
        texts = [text + self.ask(one, text, tokens=8)[1] for text in texts]
        one.stop()
        two = self.engine(weft={"model": "honest", "verify_share": 1}, chunked_prefill_size=7 * PAGE)
        verified = partial(self.cluster.metric, 1, "weft_node_verified_tokens_total")
        before = verified()
        for text in texts:
            self.ask(two, text, tokens=1)
        self.assertNotIn("stored KV deviates", two.log.read_text())
        await_that("all are compared", lambda: verified() - before >= 1000 * PAGE)


if __name__ == "__main__":
    unittest.main(verbosity=2)
