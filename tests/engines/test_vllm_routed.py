"""Every feature of the fabric, for a recurrent model and for one with a draft layer, with real servers behind the router.

Run by `make engines`, like test_vllm.py. The tests of a model share its servers, and the later ones change its nodes.
"""

import json
import os
import random
import string
import subprocess
import sys
import tempfile
import unittest
import urllib.request
from pathlib import Path
from typing import ClassVar, NamedTuple
from unittest import mock

from processes import HERE, PATIENCE, SUBNET, Cluster, Router, await_that, connector
from server import Server

sys.path.append(str(HERE.parent / "models"))
import tiny_models

TEXTS = random.Random(0)


class Answer(NamedTuple):
    tokens: list[int]
    cached: int
    kept: str | None
    explained: dict


def text(tokens: int = 600) -> str:
    """Returns a new text. The tiny models have a token for each byte."""
    return "".join(TEXTS.choices(string.ascii_lowercase, k=tokens))


def chat(content: str) -> list[dict]:
    return [{"role": "user", "content": content}]


def get(url: str) -> dict:
    try:
        with urllib.request.urlopen(url, timeout=PATIENCE) as response:
            return json.load(response)
    except OSError:
        return {}


class RoutedEngines:
    """An engine at each of two nodes. Each also serves the model under its own name, by which requests select it."""

    model: ClassVar[str]
    settings: ClassVar[dict] = {}
    hit = 576
    """Tokens of a prompt of the default length that hit. Those of its full blocks are 576."""

    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        # For /reset_prefix_cache, and to start one process less.
        cls.enterClassContext(mock.patch.dict(os.environ, VLLM_SERVER_DEV_MODE="1", VLLM_ENABLE_V1_MULTIPROCESSING="0"))
        tiny_models.make(cls.model, cls.root / "model")
        cls.cluster = Cluster(os.environ["ENGINES_WEFT"], cls.root / "cluster", contract_memory="2MiB")
        cls.addClassCleanup(cls.cluster.stop)
        cls.servers = {}
        for node in (1, 2):
            events = f'kv_events = "ipc://{cls.root}/events-{node}"\nreplay = "ipc://{cls.root}/replay-{node}"'
            cls.cluster.configure(node, f'[[engines]]\nendpoint = "real-{node}"\n{events}')
            cls.start_server(node)
        cls.weft("tenant", "add", "demo", "--unsalted")
        cls.restart_router_with_tokenizer()
        for node in (1, 2):
            cls.await_engine(node)
        cls.block = cls.by_prompt(text(), "lookup")["prefixes"][0]["block_tokens"]

    @classmethod
    def start_server(cls, node: int) -> None:
        address, name = f"{SUBNET}.{60 + node}", f"real-{node}"
        events = {"endpoint": f"ipc://{cls.root}/events-{node}", "replay_endpoint": f"ipc://{cls.root}/replay-{node}"}
        own = {"url": f"http://{address}:8000", "verify_share": 0, "deadline": 10, "load_deadline": 10}
        settings = {
            "served_model_name": name,
            "max_num_seqs": 8,
            # Such short steps are not timed. Else the node might find that the engine computes sooner than the bucket is read.
            "max_num_batched_tokens": 192,
            "kv_events_config": {"enable_kv_cache_events": True, "publisher": "zmq", **events},
        }
        settings |= cls.settings | connector(cls.cluster.engine(node, name) | own)
        cls.servers[node] = Server(cls.root / "model", cls.root / f"{name}.log", address, settings)
        cls.addClassCleanup(cls.servers[node].stop)

    @classmethod
    def restart_router_with_tokenizer(cls) -> None:
        cls.cluster.restart_router(f'models=[{{name="tiny",folder="{cls.root}/model"}}]')

    @classmethod
    def await_engine(cls, node: int) -> None:
        """Waits until the router reaches an engine, and sees what its node stores."""
        cls.servers[node].ready()
        prompt = text(300)

        def is_seen() -> bool:
            try:
                cls.forget(node)
                return cls.ask(node, prompt, max_tokens=1).explained["attempts"][0]["picked"]["overlap"]["local_tokens"] > 0
            except OSError:
                return False

        await_that("the engine serves with its node", is_seen)

    @classmethod
    def weft(cls, *args: str, stdin: str = "") -> dict:
        command = [cls.cluster.weft, *args, "--state", str(cls.cluster.state), "--json"]
        return json.loads(subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout)

    @classmethod
    def by_prompt(cls, prompt: str, *args: str) -> dict:
        selection = ["--model", "tiny", "--tokenizer", str(cls.root / "model"), "--chat", "-"]
        return cls.weft(*args, *selection, stdin=json.dumps(chat(prompt)))

    @classmethod
    def ask(cls, node: int, prompt: str, key: str = "", **more) -> Answer:
        body = {"model": f"real-{node}", "messages": chat(prompt), "max_tokens": 12, "temperature": 0}
        body |= {"return_token_ids": True, "ignore_eos": True} | more
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {key}"} if key else {})
        request = urllib.request.Request(f"{Router.url}/v1/chat/completions", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=PATIENCE) as response:
            answer = json.load(response)
        cached = (answer["usage"]["prompt_tokens_details"] or {}).get("cached_tokens", 0)
        explained = get(f"{Router.admin}/explain/{response.headers['x-weft-request-id']}")
        return Answer(answer["choices"][0]["token_ids"], cached, response.headers["x-weft-kept"], explained)

    @classmethod
    def forget(cls, node: int) -> None:
        """Empties an engine's own cache. It refuses while it saves, and publishes the change with its next step."""

        def is_empty() -> bool:
            urllib.request.urlopen(f"{cls.servers[node].url}/reset_prefix_cache", b"", timeout=PATIENCE).close()
            cls.ask(node, "x", max_tokens=1)
            return cls.cluster.on_device(f"real-{node}") == 0

        await_that("the engine's cache is empty", is_empty)

    def held(self, prompt: str, holder: str) -> int:
        holders = [one for prefix in self.by_prompt(prompt, "lookup")["prefixes"] for one in prefix["holders"]]
        return sum(one["tokens"] for one in holders if one["holder"] == holder)

    def store(self, node: int, prompt: str, **more) -> Answer:
        """Sends a prompt of the default length, and waits until it is listed."""
        answer = self.ask(node, prompt, **more)
        for holder in (f"node-{node}/host", f"real-{node}:0/device"):
            await_that(f"{holder} has it", lambda holder=holder: self.held(prompt, holder) >= 576)
        return answer

    def evict(self, node: int, prompt: str) -> None:
        """Sends other prompts until the node's memory has nothing usable of this one."""
        await_that("it is evicted", lambda: self.ask(node, text(), max_tokens=1) and not self.held(prompt, f"node-{node}/host"))

    def assert_predicted(self, answer: Answer) -> None:
        """The router has seen the hit. It may expect a tiny model to compute it sooner, but the node decides that."""
        seen = max(answer.explained["attempts"][0]["picked"]["overlap"].values())
        self.assertAlmostEqual(seen, answer.cached, delta=self.block, msg=answer.explained)

    def assert_loads(self, node: int, prompt: str, first: Answer) -> Answer:
        self.forget(node)
        series = 'weft_node_loaded_tokens_total{model="tiny"'
        before = self.cluster.metric(node, series)
        answer = self.ask(node, prompt)
        self.assertEqual((answer.cached, answer.tokens), (self.hit, first.tokens))
        self.assertEqual(self.cluster.metric(node, series) - before, self.hit)
        return answer

    def test_1_the_router_predicts_hits_in_the_engine_at_its_node_and_at_another(self):
        prompt = text()
        first = self.store(1, prompt)
        self.assert_predicted(self.ask(1, prompt))
        self.assert_predicted(self.assert_loads(1, prompt, first))
        self.assert_predicted(self.assert_loads(2, prompt, first))

    def test_2_a_shared_beginning_hits_once_a_prompt_has_branched_there(self):
        shared = text(400)
        self.store(1, shared + text(200))
        second = self.store(1, shared + text(200))
        # If hits may end inside a block, routers assume a state after any block.
        if self.hit == 576:
            self.assert_predicted(second)
        third = self.ask(2, shared + text(200))
        self.assertEqual(third.cached, 384)
        self.assert_predicted(third)

    def test_3_what_is_pinned_or_kept_outlasts_other_traffic(self):
        pinned, kept, other = text(), text(), text()
        pin = self.by_prompt(pinned, "pin", "--tenant", "demo", "--for", "1h")
        self.addCleanup(self.weft, "unpin", str(pin["lease"]), "--yes")
        answers = {pinned: self.store(1, pinned), kept: self.store(1, kept, cache_control={"type": "ephemeral"})}
        self.assertEqual(answers[kept].kept, f"{self.hit} of {self.hit} tokens for 300 s")
        self.store(1, other)
        self.evict(1, other)
        for prompt, first in answers.items():
            self.assert_loads(1, prompt, first)

    def test_4_a_tenant_keeps_to_its_quota(self):
        self.weft("tenant", "add", "acme", "--quota", "host=1MiB")
        key = self.weft("tenant", "key", "add", "acme")["secret"]
        await_that("the node has the quota", lambda: self.weft("tenant", "show", "acme")["nodes"].get("node-2", {}).get("quota"))
        for _ in range(6):
            self.ask(2, text(), key, max_tokens=1)
        self.assertIn(self.weft("tenant", "show", "acme")["nodes"]["node-2"]["bytes"]["host"], range(1 << 17, (1 << 19) + 1))

    def test_5_a_prompt_is_pushed_and_cleared_with_its_tails(self):
        prompt = text()
        self.store(1, prompt, max_tokens=1)
        (pushed,) = self.by_prompt(prompt, "push", "--to", "node-2")["prefixes"]
        await_that("it is usable there", lambda: self.held(prompt, "node-2/host") == 576)
        cleared = self.by_prompt(prompt, "clear", "--yes")
        # Before an inner end, the first node also has the state after the last full block.
        self.assertEqual(
            [node["removed"] for node in cleared["nodes"]], [pushed["fetched"] + (self.hit > 576), pushed["fetched"]]
        )
        self.forget(1)
        self.assertEqual(self.ask(1, prompt).cached, 0)

    def test_6_a_drained_node_hands_over_and_a_restarted_engine_hits(self):
        prompt = text()
        self.weft("clear", "--all", "--yes")
        first = self.store(1, prompt)
        self.weft("drain", "node-1", "--yes")
        self.servers[2].kill()
        self.start_server(2)
        self.await_engine(2)
        self.assert_loads(2, prompt, first)
        self.cluster.start_again(1)

    def test_7_evicted_prompts_return_from_disk_and_bucket(self):
        tiers = {1: ("disk", f'path = "{self.root}/disk"'), 2: ("object", f'url = "file://{self.root}/object"')}
        for node, (tier, place) in tiers.items():
            with self.subTest(tier):
                (self.root / tier).mkdir()
                self.cluster.configure(node, f'[{tier}]\n{place}\nsize = "128MiB"')
                self.await_engine(node)
                self.weft("clear", "--all", "--yes")
                prompt = text()
                first = self.store(node, prompt)
                self.assert_loads(node, prompt, first)
                written = 'weft_node_blocks{tier="disk"}' if tier == "disk" else "weft_node_object_held_blocks"
                await_that("it is written", lambda: self.cluster.metric(node, written) >= 576 // self.block)  # noqa: B023
                self.evict(node, prompt)
                self.assert_loads(node, prompt, first)

    def test_8_a_killed_node_changes_no_token(self):
        prompt = text()
        first = self.store(1, prompt)
        self.forget(1)
        self.cluster.kill_node(1)
        for node in (2, 1):
            answer = self.ask(node, prompt)
            self.assertEqual((answer.cached, answer.tokens), (0, first.tokens))


class Recurrent(RoutedEngines, unittest.TestCase):
    model = "qwen35"


class InnerEnds(Recurrent):
    settings: ClassVar[dict] = {"prefix_match_unit": 16}
    hit = 608


class Speculative(RoutedEngines, unittest.TestCase):
    model = "mimo_mtp"
    settings: ClassVar[dict] = {"speculative_config": {"method": "mtp", "num_speculative_tokens": 1}}


if __name__ == "__main__":
    unittest.main()
