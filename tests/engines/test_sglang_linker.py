"""A real SGLang with weft as its host tier (`--weft`) responds as one without, and its node adds to its device."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from functools import partial
from pathlib import Path
from typing import ClassVar

from weft_kv import sglang_flags

import sglang_changes
import tiny_model
from processes import await_that
from sglang_fixture import HIT, SglangFixture, prompt
from sglang_process import PAGE, SglangProcess

DEVICE = 4096
"""Tokens of an engine's own cache."""
LONG = 512
SHORT_STEPS = {"chunked_prefill_size": LONG}
"""SGLang 1.0.2 evicts room for a whole step at once. With its default size, that would be all of so small a device."""


class Linked(SglangFixture):
    """Engines compute in float32, so that a response does not depend on its batch."""

    split: ClassVar[dict] = {}
    """Settings of SGLang."""

    def start(self, model: str = "model", **settings) -> SglangProcess:
        return super().start(model, is_linked=True, dtype="float32", **self.split | settings)

    def expected(self, prompts: list[list[int]]) -> list[list[int]]:
        plain = self.start()
        responses = [tokens for _, tokens in plain.complete_all(prompts, 4)]
        plain.stop()
        return responses

    def in_turn(self, engine: SglangProcess, prompts: list[list[int]]) -> list[tuple[int, list[int]]]:
        return [engine.complete_all([text], 4)[0] for text in prompts]


class Unpooled(Linked):
    """For tests that count what a device and its own node hold together. The other node lends no memory."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster.stop_lending()


class Memory(Unpooled):
    """A node has as much memory as a device."""

    memory = "4MiB"
    split: ClassVar[dict] = SHORT_STEPS

    def test_memory_adds_to_the_device_and_other_engines_get_what_only_that_has(self):
        # One and a half times the size of either.
        prompts = [prompt(LONG + 1) for _ in range(3 * DEVICE // 2 // LONG)]
        expected = self.expected(prompts)
        hits = [(LONG, tokens) for tokens in expected]
        weft = {"verify_share": 0, "model": "adds"}
        home = self.engine(weft=weft)
        self.assertEqual(self.in_turn(home, prompts), [(0, tokens) for tokens in expected])
        self.assertEqual(self.in_turn(home, prompts), hits, "each is loaded just after the device has evicted it")

        other = self.engine(weft=weft | {"node": 2})
        self.assertEqual(self.in_turn(other, prompts[-4:]), hits[-4:])
        self.assertGreater(self.cluster.metric(1, "weft_node_recalled_blocks_total"), 0)


class OneRank(Memory, unittest.TestCase):
    def test_without_write_backs_the_same_prompts_do_not_fit(self):
        prompts = [prompt(LONG + 1) for _ in range(3 * DEVICE // 2 // LONG)]
        engine = self.engine(weft={"verify_share": 0, "model": "repeats", "write_back": False})
        self.in_turn(engine, prompts)
        self.assertLess(sum(cached for cached, _ in self.in_turn(engine, prompts)), DEVICE + LONG)

    def test_an_engine_that_stops_writes_back_what_only_it_has(self):
        prompts = [prompt(LONG + 1) for _ in range(3 * DEVICE // 2 // LONG)]
        weft = {"verify_share": 0, "model": "stops"}
        first = self.engine(weft=weft)
        responses = self.in_turn(first, prompts)
        self.assertGreater(self.cluster.metric(1, "weft_node_device_only_blocks"), 0)
        first.end_schedulers()
        first.stop()
        self.assertEqual(self.in_turn(self.engine(weft=weft), prompts[-4:]), [(LONG, tokens) for _, tokens in responses[-4:]])

    def test_a_burst_beyond_device_and_memory_is_served_while_the_daemon_hangs_and_dies(self):
        system = prompt(4 * PAGE)
        prompts = [system + prompt(size) for size in [700, 90, 3500, 1200, 300, 2000] * 2]
        expected = self.expected(prompts)
        engine = self.engine(weft={"node": 2, "model": "burst", "deadline": 1.0, "load_deadline": 2.0})
        self.addCleanup(self.cluster.start_again, 2)
        for fault in (None, None, signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL):
            if fault:
                self.cluster.signal(2, fault)
            self.assertEqual([tokens for _, tokens in engine.complete_all(prompts, 4)], expected, fault)
        self.assertNotIn("weft is off", engine.log.read_text())
        engine.forget()


class TwoRanks(Memory, unittest.TestCase):
    split: ClassVar[dict] = SHORT_STEPS | {"tp_size": 2}

    def test_a_failure_in_one_rank_is_a_miss_in_all(self):
        prompts = [prompt(LONG + 1) for _ in range(3 * DEVICE // 2 // LONG)]
        expected = self.expected(prompts)
        for method in ("load", "save"):
            with self.subTest(method):
                told = self.root / method
                changes = [partial(sglang_changes.fail_in_last_rank, method, told)]
                engine = self.engine(weft={"verify_share": 0, "model": method}, changes=changes)
                self.in_turn(engine, prompts)
                told.touch()
                self.assertEqual([tokens for _, tokens in self.in_turn(engine, prompts * 2)], expected * 2)
                self.assertIn("weft is off", engine.log.read_text())
                engine.forget()
                engine.stop()


class Requests(Linked, unittest.TestCase):
    def test_pages_follow_salts_and_weights(self):
        tiny_model.make(self.root / "retrained", seed=1)
        engine, text = self.engine(weft={"verify_share": 0}), prompt()
        first = self.ask(engine, text)[1]
        self.assertEqual(self.ask(engine, text), (HIT, first))
        self.assertEqual([self.ask(engine, text, cache_salt="acme") for _ in range(2)], [(0, first), (HIT, first)])
        engine.update_from_disk(self.root / "retrained")
        cached, second = self.ask(engine, text)
        self.assertEqual((cached, second == first), (0, False))
        engine.update_from_disk(self.root / "model")
        self.assertEqual(self.ask(engine, text)[1], first)
        engine.update_from_disk(self.root / "retrained")
        self.assertEqual(self.ask(engine, text), (HIT, second))

    def test_a_loaded_prompt_leaves_the_device_only_as_far_as_pages_are_needed(self):
        engine, text = self.engine(weft={"verify_share": 0, "model": "parts"}, **SHORT_STEPS), prompt(6 * LONG + 1)
        hit = (6 * LONG, self.ask(engine, text, tokens=4)[1])
        loaded = partial(self.cluster.metric, 1, 'weft_node_loaded_tokens_total{model="parts",source="host"}')
        self.assertEqual(self.in_turn(engine, [text, prompt(3 * LONG)])[0], hit)
        before = loaded()
        self.assertEqual(self.in_turn(engine, [text]), [hit])
        self.assertIn(loaded() - before, range(LONG, 2 * LONG))

    def test_require_salt_shares_nothing_without_one(self):
        engine, text = self.start(weft=self.weft(require_salt=True)), prompt()
        self.await_cache(engine, cache_salt="acme")
        self.assertEqual([self.ask(engine, text)[0] for _ in range(2)], [0, 0])

    def test_a_wrong_system_prompt_is_found_although_the_device_keeps_it(self):
        system = prompt(HIT)
        chats = [system + prompt(8) for _ in range(20)]
        right = self.expected(chats)
        faulty = self.engine(weft={"model": "healing"}, changes=[partial(sglang_changes.damage, -2.0)])
        self.ask(faulty, chats[0])
        faulty.stop()
        engine = self.engine(weft={"model": "healing"})
        responses = self.in_turn(engine, chats[:8])
        self.assertNotEqual([tokens for _, tokens in responses], right[:8])
        await_that("it is found", lambda: "stored KV deviates" in engine.log.read_text())
        self.assertEqual([tokens for _, tokens in self.in_turn(engine, chats[8:])], right[8:])

    def test_honest_pages_raise_no_alarm_in_any_chunk(self):
        texts = [prompt(20 * PAGE + 9) for _ in range(4)]
        one = self.engine(weft={"model": "honest"})
        responses = [self.ask(one, text) for text in texts]
        one.stop()
        two = self.engine(weft={"model": "honest", "verify_share": 1}, chunked_prefill_size=7 * PAGE)
        verified = partial(self.cluster.metric, 1, "weft_node_verified_tokens_total")
        before = verified()
        self.assertEqual([self.ask(two, text) for text in texts], responses)
        await_that("all are compared", lambda: verified() - before >= 80 * PAGE)
        self.assertNotIn("stored KV deviates", two.log.read_text())

    def test_nan_is_never_served(self):
        text = prompt()
        faulty = self.start(weft=self.weft(model="nan"), changes=[partial(sglang_changes.damage, float("nan"))])
        refused = partial(self.cluster.metric, 1, "weft_node_non_finite_blocks_total")
        await_that("it is refused", lambda: self.ask(faulty, text, tokens=1) and refused())
        self.assertEqual(self.ask(self.engine(weft={"model": "nan"}), text)[0], 0)

    def test_data_parallel_ranks_share(self):
        engine, text = self.start(weft=self.weft(verify_share=0), dp_size=2), prompt()
        for rank in range(2):
            self.await_cache(engine, routed_dp_rank=rank)
        tokens = self.ask(engine, text, routed_dp_rank=0)[1]
        self.assertEqual(self.ask(engine, text, routed_dp_rank=1), (HIT, tokens))

    def test_an_engine_serves_if_weft_cannot_start(self):
        without_library = [partial(sglang_changes.hide_module, "weft_kv._native")]
        for weft, changes, reason in (
            ({}, [sglang_changes.derive_the_pool], "cannot copy this model's NovelPool"),
            ({"sockett": "x"}, [], "unknown settings ['sockett']"),
            ({}, without_library, "weft_kv._native"),
        ):
            with self.subTest(reason):
                engine, text = self.start(weft=self.weft(**weft), changes=changes), prompt()
                first, second = engine.complete(text), engine.complete(text)
                self.assertEqual(second, first | {"cached": HIT})
                engine.forget()
                self.assertRegex(engine.log.read_text(), "weft is off")
                self.assertIn(reason, engine.log.read_text())
                engine.stop()


class Start(Linked, unittest.TestCase):
    def test_no_request_waits_for_sglang_to_compile_its_hash(self):
        folder = self.root / "extensions"
        changes = [partial(sglang_changes.set_environment, TORCH_EXTENSIONS_DIR=str(folder))]
        self.start(weft=self.weft(), changes=changes).get_server_info()
        self.assertTrue(list(folder.glob("hicache_hash*/*.so")))


class Flag(unittest.TestCase):
    PROGRAM = """
import sys
from sglang.srt.plugins import load_plugins
from sglang.srt.server_args import prepare_server_args
load_plugins()
for line in sys.argv[1:]:
    try:
        given = prepare_server_args(["--device=cpu", "--attention-backend=torch_native", *line.split()])
    except SystemExit:
        print("refused")
    else:
        linker = given.unified_cache_external_linker_config
        print(linker["linker_extra_config"] if linker else given.hicache_storage_backend, given.page_size)
"""

    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        tiny_model.make(cls.root / "model")

    def chosen(self, lines: dict[str, str], **environment: str) -> str:
        """Returns the log."""
        command = [sys.executable, "-c", self.PROGRAM, *(f"--model-path={self.root}/model {line}" for line in lines)]
        environment |= {"WEFT_SOCKET": str(self.root / "node.sock"), "HF_HUB_OFFLINE": "1"}
        done = subprocess.run(command, capture_output=True, text=True, check=True, env=os.environ | environment)
        self.assertEqual(dict(zip(lines, done.stdout.splitlines(), strict=True)), lines, done.stderr[-1000:])
        return done.stderr

    def test_it_chooses_the_linker_where_that_works(self):
        log = self.chosen(
            {
                "": "None None",
                "--weft": "{} 64",
                '--weft {"tenant":"a"} --page-size 32': "{'tenant': 'a'} 32",
                "--weft --pp-size 2": "dynamic 64",
                "--weft --enable-hierarchical-cache": "dynamic 64",
                "--weft --enable-prefill-weight-versions": "None None",
                "--weft --disable-radix-cache": "None None",
                "--weft --tp-size 0": "{} 64",
                "--weft tenant=a": "refused",
            }
        )
        for text in (
            "because of --pp-size",
            "would not start with it, because of its check: ",
            "no further storage with --disable-radix-cache",
            "expected nothing, or a JSON object",
        ):
            self.assertIn(text, "\n".join(line for line in log.splitlines() if "weft" in line and "[--" not in line))

    def test_without_a_compiler_sglang_starts_without_weft(self):
        lines = {"--weft": "None None", "--weft --enable-hierarchical-cache": "None None"}
        log = self.chosen(lines, CXX="false", TORCH_EXTENSIONS_DIR=str(self.root / "extensions"))
        self.assertRegex(log, "weft is off.*cannot compile its hash of pages")

    def test_a_model_with_which_sglang_refuses_a_linker_gets_the_storage_backend(self):
        given = {"page_size": None, "pp_size": 1, "nnodes": 1, "kv_cache_dtype": "auto", "device": "cuda"}
        with self.assertLogs("sglang.weft") as log:
            chosen = sglang_flags.choose(given, {}, lambda added: "ERNIE" * ("enable_unified_cache_external_linker" in added))
        self.assertEqual((chosen, "because of ERNIE" in log.output[0]), (sglang_flags.for_storage(given, {}), True))
        for other in ({"device": "xpu"}, {"kv_cache_dtype": "nvfp4"}):
            for refused in ("", "the model is not there yet"):
                self.assertEqual(sglang_flags.choose(given | other, {}, lambda _added, refused=refused: refused), chosen)

    def test_the_label_of_a_pod_does_the_same(self):
        pod = json.dumps({"settings": {"tenant": "a"}, "container": 0, "drain_seconds": 0})
        lines = {"": "{'tenant': 'a'} 64", '--weft {"tenant":"b"}': "{'tenant': 'b'} 64", "--pp-size 2": "dynamic 64"}
        self.chosen(lines, WEFT_INJECTED=pod, WEFT_FIRST_PROCESS="1", WEFT_START_MARK=str(self.root / "mark"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
