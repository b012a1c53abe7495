"""A router without a tokenizer finds, prefetches and keeps conversations by the blocks that real engines make of them.

Run by `make engines`, like test_vllm.py. The tests of a class share its servers, and the last ones end one of them.
"""

import base64
import io
import json
import os
import random
import re
import string
import subprocess
import sys
import tempfile
import unittest
import urllib.error
import urllib.request
from pathlib import Path
from typing import ClassVar, NamedTuple
from unittest import mock

from PIL import Image
from safetensors.torch import load_file, save_file

from processes import HERE, PATIENCE, SUBNET, Cluster, Router, await_that, connector, metric, page
from server import Server, SglangServer

sys.path.append(str(HERE.parent / "models"))
import tiny_models

BLOCK = 32
TEXTS = random.Random(0)
TEMPLATE = (
    # With the description first, no two chats have a block in common.
    "{{ preamble | default('') }}{% if tools %}{{ tools[0]['function']['description'] }}{{ tools | tojson }}{% endif %}"
    "{% for m in messages %}<{{ m['role'] }}>{% if m['content'] is string %}{{ m['content'] }}{% elif m['content'] %}"
    "{% for c in m['content'] %}{% if c['type'] == 'text' %}{{ c['text'] }}{% else %}<image>{% endif %}{% endfor %}{% endif %}"
    "{% for call in m['tool_calls'] or [] %}{{ call['function'] | tojson }}{% endfor %}{% endfor %}<assistant>"
)
RECEIVED = "weft_router_conversations_received_total"
SCHEMA = {"type": "object", "properties": {"path": {"type": "string"}}}


def text(tokens: int) -> str:
    """Returns a new text. The tiny models have a token for each byte."""
    return "".join(TEXTS.choices(string.ascii_lowercase, k=tokens))


def picture() -> str:
    file = io.BytesIO()
    Image.frombytes("RGB", (64, 64), TEXTS.randbytes(64 * 64 * 3)).save(file, "PNG")
    return "data:image/png;base64," + base64.b64encode(file.getvalue()).decode()


def make_model(name: str, folder: Path) -> None:
    """Makes a model that writes only letters, so that its responses have the same tokens when they come back."""
    tiny_models.make(name, folder)
    (folder / "chat_template.jinja").write_text(TEMPLATE)
    weights = load_file(folder / "model.safetensors")
    head = next(weight for name, weight in weights.items() if "lm_head" in name)
    letters = tiny_models.tokenizer().convert_tokens_to_ids(list(string.ascii_lowercase))
    head[[token for token in range(len(head)) if token not in letters]] = 0
    save_file(weights, folder / "model.safetensors", {"format": "pt"})


def too_slow_tokens() -> float:
    series = r'^weft_router_computed_tokens_total\{.*reason="too_slow".*\} (\S+)$'
    return sum(map(float, re.findall(series, page(f"{Router.admin}/metrics"), re.MULTILINE)))


class Turn(NamedTuple):
    endpoint: str
    found_by: str
    predicted: int
    cached: int
    prompt_tokens: int
    kept: str | None
    routed_tokens: int


class Chat:
    """An agent that has a tool called after each response."""

    path = "/v1/chat/completions"
    application = "agent"

    def __init__(self, *parts: dict, **more) -> None:
        tool = {"type": "function", "function": {"name": "read", "description": text(60), "parameters": SCHEMA}}
        self.messages = [{"role": "user", "content": [*parts, {"type": "text", "text": text(300)}]}]
        self.body = {"tools": [tool], "messages": self.messages, "max_tokens": 70} | more

    def ask(self) -> Turn:
        body = json.dumps({"model": "tiny", "temperature": 0} | self.body).encode()
        headers = {"Content-Type": "application/json", "x-application": self.application}
        request = urllib.request.Request(Router.url + self.path, body, headers)
        received = metric(Router.admin, RECEIVED)
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE) as response:
                self.response = json.load(response)
        except urllib.error.HTTPError as error:
            raise AssertionError(error.read().decode()) from error
        # A turn that comes within milliseconds is predicted without the blocks of the response.
        await_that("the node has passed the conversation on", lambda: metric(Router.admin, RECEIVED) > received)
        with urllib.request.urlopen(f"{Router.admin}/explain/{response.headers['x-weft-request-id']}") as record:
            explained = json.load(record)
        return Turn(
            response.headers["x-weft-endpoint"],
            explained["prompt"]["found_by"],
            explained["predicted"]["hit_tokens"],
            explained["happened"]["hit_tokens"] or 0,
            explained["happened"]["prompt_tokens"],
            response.headers["x-weft-kept"],
            explained["prompt"]["tokens"],
        )

    def go_on(self) -> Turn:
        self.add(f"call{len(self.messages)}", text(80))
        return self.ask()

    def add(self, call: str, result: str) -> None:
        calls = [{"id": call, "type": "function", "function": {"name": "read", "arguments": '{"path": "a"}'}}]
        said = self.response["choices"][0]["message"]["content"]
        self.messages.append({"role": "assistant", "content": said, "tool_calls": calls})
        self.messages.append({"role": "tool", "tool_call_id": call, "content": result})


class Messages(Chat):
    path = "/v1/messages"

    def __init__(self, **more) -> None:
        super().__init__(**more)
        self.body["tools"] = [{"name": "read", "description": text(60), "input_schema": SCHEMA}]
        # The engines join these in different ways.
        self.body["system"] = [{"type": "text", "text": text(50)} for _ in range(2)]

    def add(self, call: str, result: str) -> None:
        use = {"type": "tool_use", "id": call, "name": "read", "input": {"path": "a"}}
        self.messages.append({"role": "assistant", "content": [*self.response["content"], use]})
        self.messages.append({"role": "user", "content": [{"type": "tool_result", "tool_use_id": call, "content": result}]})


class Responses(Chat):
    """With the kinds of tools that Codex has."""

    path = "/v1/responses"

    def __init__(self) -> None:
        function = {"type": "function", "name": "read", "description": text(60), "parameters": SCHEMA}
        tools = [function, {"type": "custom", "name": "apply_patch", "description": "Edits"}]
        self.messages = [{"role": "user", "content": text(300)}]
        self.body = {"tools": tools, "instructions": text(50), "input": self.messages, "max_output_tokens": 70, "store": False}

    def add(self, call: str, result: str) -> None:
        self.messages.append({"role": "assistant", "content": self.response["output"][-1]["content"][0]["text"]})
        self.messages.append({"type": "function_call", "call_id": call, "name": "read", "arguments": '{"path": "a"}'})
        self.messages.append({"type": "function_call_output", "call_id": call, "output": result})


class Conversations:
    """An engine at each of two nodes, behind a router without `models`."""

    model: ClassVar[str] = "llava"

    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        # To start one process less.
        cls.enterClassContext(mock.patch.dict(os.environ, VLLM_ENABLE_V1_MULTIPROCESSING="0"))
        make_model(cls.model, cls.root / "model")
        cls.cluster = Cluster(os.environ["ENGINES_WEFT"], cls.root / "cluster", contract_memory="2MiB")
        cls.addClassCleanup(cls.cluster.stop)
        cls.servers = {}
        for node in (1, 2):
            address, name = f"{SUBNET}.{60 + node}", f"real-{node}"
            weft = cls.cluster.engine(node, name) | {"url": f"http://{address}:8000", "deadline": 10, "load_deadline": 10}
            cls.servers[name] = cls.start_server(cls.root / f"{name}.log", address, weft)
            cls.addClassCleanup(cls.servers[name].stop)
        for server in cls.servers.values():
            server.ready()
        cls.restart_router()

    @classmethod
    def restart_router(cls) -> None:
        # Without streams, it would expect the speed of a GPU, and rather have such short prompts computed than fetched.
        cls.cluster.restart_router("models=[]", "priors.prefill_tokens_per_second=500")
        await_that("the router serves", lambda: cls.cluster.healthy_engines() >= {*cls.servers})

    def weft(self, *args: str, chat: Chat) -> dict:
        command = [self.cluster.weft, *args, "--model", "tiny", "--chat", "-", "--state", str(self.cluster.state), "--json"]
        done = subprocess.run(command, input=json.dumps(chat.body), stdout=subprocess.PIPE, text=True, check=True)
        return json.loads(done.stdout)

    def in_memory(self, chat: Chat) -> int:
        """Leading tokens of the chat's last request in the memory of a node, as `weft lookup` finds them."""
        holders = [holder for prefix in self.weft("lookup", chat=chat)["prefixes"] for holder in prefix["holders"]]
        return max((holder["tokens"] for holder in holders if holder["holder"].endswith("/host")), default=0)

    def await_stored(self, chat: Chat, turn: Turn) -> None:
        await_that("the prompt is listed", lambda: self.in_memory(chat) >= turn.prompt_tokens - BLOCK)

    def is_predicted(self, chat: Chat, turns: int = 3) -> None:
        before = chat.ask()
        for _ in range(turns):
            slow_tokens = too_slow_tokens()
            turn = chat.go_on()
            print(f"{type(chat).__name__}: {turn}", file=sys.stderr)
            self.assertEqual(turn.found_by, "engine")
            if not self.was_too_slow(before, turn, slow_tokens):
                self.assertGreaterEqual(turn.cached, before.prompt_tokens - BLOCK, before)
                self.assertLessEqual(abs(turn.predicted - turn.cached), BLOCK, before)
            before = turn

    def was_too_slow(self, before: Turn, turn: Turn, slow_tokens: float) -> bool:
        """Whether a turn has moved and was computed. The report has to give that reason for more than `slow_tokens` then.

        The tiny model computes these prompts in about the time of their fetch, and the node gives up a load that falls behind.
        """
        if turn.endpoint == before.endpoint or turn.cached >= before.prompt_tokens - BLOCK:
            return False
        await_that("the report says that the load was too slow", lambda: too_slow_tokens() > slow_tokens)
        print("computed, since the load was too slow", file=sys.stderr)
        return True

    def is_reported(self, application: str, turns: list[Turn], source: str) -> None:
        """The report has the engines' own counts of an application's turns, and some tokens from this source."""

        def total() -> dict:
            return json.loads(page(f"{Router.admin}/report?application={application}"))["total"]

        await_that("all are counted", lambda: total()["requests"] == len(turns))
        tokens = {part["name"]: part["tokens"] for part in total()["sources"]}
        self.assertEqual(tokens["computed"], sum(turn.prompt_tokens - turn.cached for turn in turns), tokens)
        self.assertEqual(tokens["device"] + tokens["memory"] + tokens["peer"], sum(turn.cached for turn in turns), tokens)
        self.assertGreater(tokens[source], 0, tokens)

    def test_1_chats_with_tools(self):
        self.is_predicted(Chat())

    def test_2_messages(self):
        self.is_predicted(Messages())

    def test_3_responses(self):
        self.is_predicted(Responses())


class Everything(Conversations):
    def test_4_images(self):
        self.is_predicted(Chat({"type": "image_url", "image_url": {"url": picture()}}))

    def test_5_a_restarted_router_knows_a_conversation(self):
        chat = Chat()
        self.await_stored(chat, chat.ask())
        self.restart_router()
        await_that("it has heard from the nodes", lambda: metric(Router.admin, "weft_router_conversation_bytes") > 0)
        turn = chat.go_on()
        self.assertEqual(turn.found_by, "engine")
        self.assertLessEqual(abs(turn.predicted - turn.cached), 3 * BLOCK, "the response's blocks may not be listed yet")

    def test_6_commands_act_on_the_engines_blocks(self):
        chat = Chat({"type": "image_url", "image_url": {"url": picture()}})
        turn = chat.ask()
        self.await_stored(chat, turn)
        self.assertEqual(self.weft("lookup", chat=chat)["tokens"], turn.prompt_tokens)
        other = "node-1" if turn.endpoint == "real-2" else "node-2"
        self.weft("push", "--to", other, chat=chat)
        await_that("both nodes have it", lambda: len(self.weft("lookup", chat=chat)["prefixes"][0]["holders"]) >= 2)
        self.weft("clear", "--yes", chat=chat)
        await_that("it is gone", lambda: self.in_memory(chat) == 0)

    def test_7_the_next_turn_is_prefetched_when_its_engine_is_gone(self):
        # Else a full node may leave it to the device, which is about to be lost.
        chat = Messages(cache_control={"type": "ephemeral"})
        chat.application = "moved"
        first = chat.ask()
        self.await_stored(chat, first)
        self.servers.pop(first.endpoint).kill()
        node = 1 if first.endpoint == "real-2" else 2
        prefetched = self.cluster.metric(node, "weft_node_prefetched_blocks_total")
        slow_tokens = too_slow_tokens()
        turn = chat.go_on()
        await_that("it is prefetched", lambda: self.cluster.metric(node, "weft_node_prefetched_blocks_total") > prefetched)
        if self.was_too_slow(first, turn, slow_tokens):
            return
        self.assertLessEqual(abs(turn.predicted - turn.cached), 3 * BLOCK, "the response's blocks may not be listed yet")
        self.is_reported("moved", [first, turn, chat.go_on()], "peer")

    def test_8_a_kept_prompt_survives_a_flood(self):
        kept, other = Messages(cache_control={"type": "ephemeral", "ttl": "1h"}, max_tokens=1), Messages(max_tokens=1)
        turn = kept.ask()
        whole = turn.prompt_tokens // BLOCK * BLOCK
        self.assertEqual(turn.kept, f"{whole} of {whole} tokens for 3600 s")
        self.await_stored(other, other.ask())
        for _ in range(8):  # Three times the node's memory, each prompt used three times.
            flood = Chat({"type": "text", "text": text(1000)}, max_tokens=1)
            for _ in range(3):
                flood.ask()
        await_that("another prompt is evicted", lambda: self.in_memory(other) < whole // 2)
        self.assertEqual(self.in_memory(kept), whole)


class Vllm(Everything, unittest.TestCase):
    settings: ClassVar[dict] = {"default_chat_template_kwargs": {"preamble": "Only the engine knows this."}}

    @classmethod
    def start_server(cls, log: Path, address: str, weft: dict) -> Server:
        settings = {"max_model_len": 4096, "max_num_seqs": 4, "enable_auto_tool_choice": True, "tool_call_parser": "hermes"}
        return Server(cls.root / "model", log, address, settings | cls.settings | connector(weft | {"block_tokens": BLOCK}))


class VllmWithItsOwnRenderer(Conversations, unittest.TestCase):
    """vLLM renders the chats of DeepSeek V3.2 with code of its own, and no template."""

    model = "llama"
    settings: ClassVar[dict] = {"tokenizer_mode": "deepseek_v32"}
    start_server = classmethod(Vllm.start_server.__func__)


class VllmWithAdaptersAndStoredResponses(Conversations, unittest.TestCase):
    model = "llama"

    @classmethod
    def start_server(cls, log: Path, address: str, weft: dict) -> Server:
        adapter = log.with_suffix(".adapter")
        tiny_models.make("lora_a", adapter)
        cls.settings = {"enable_lora": True, "lora_modules": f"tuned={adapter}"}
        with mock.patch.dict(os.environ, VLLM_ENABLE_RESPONSES_API_STORE="1"):
            return Vllm.start_server.__func__(cls, log, address, weft)

    def test_4_an_adapters_chat_is_found_and_kept(self):
        await_that("the adapter is listed", lambda: "tuned" in page(f"{Router.url}/v1/models"))
        self.is_predicted(Chat(model="tuned"))
        turn = Chat(model="tuned", prompt_cache_options={"ttl": "30m"}).ask()
        whole = turn.prompt_tokens // BLOCK * BLOCK
        self.assertEqual(turn.kept, f"{whole} of {whole} tokens for 1800 s")

    def test_5_a_marked_part_is_covered_although_it_has_more_tokens_than_its_bytes_suggest(self):
        marked = {"type": "text", "text": text(100), "prompt_cache_breakpoint": {"mode": "explicit"}}
        turn = Chat(marked, {"type": "text", "text": text(1500)}, chat_template_kwargs={"preamble": text(300)}).ask()
        marked_tokens = turn.prompt_tokens - 1800 - len("<assistant>")
        self.assertIn(int(turn.kept.split()[0]), range(marked_tokens - BLOCK, turn.prompt_tokens // 2))

    def test_6_a_stored_response_counts_for_its_own_conversation_only(self):
        chat, other = Responses(), Responses()
        chat.body |= {"store": True, "input": text(3000)}
        chat.ask()
        chat.body |= {"input": text(20), "previous_response_id": chat.response["id"]}
        other.body |= {name: chat.body[name] for name in ("tools", "instructions")}
        for turn in (chat.ask(), other.ask()):
            self.assertTrue(0.5 < turn.routed_tokens / turn.prompt_tokens < 2, turn)


class Sglang(Everything, unittest.TestCase):
    @classmethod
    def start_server(cls, log: Path, address: str, weft: dict) -> Server:
        extra = {"backend_name": "weft", "module_path": "weft_kv.sglang", "class_name": "WeftStorage", "interface_v1": 1}
        settings = {
            "enable_hierarchical_cache": True,
            "hicache_io_backend": "direct",
            "hicache_mem_layout": "layer_first",
            "hicache_storage_prefetch_policy": "wait_complete",
            "hicache_storage_backend": "dynamic",
            "hicache_storage_backend_extra_config": extra | {"prefetch_threshold": BLOCK, "weft": weft},
            "chat_template": str(cls.root / "model/chat_template.jinja"),
            "sleep_on_idle": True,
        }
        return SglangServer(cls.root / "model", log, address, "null", settings)


class SglangAsHostTier(Everything, unittest.TestCase):
    @classmethod
    def start_server(cls, log: Path, address: str, weft: dict) -> Server:
        settings = {"weft": weft, "chat_template": str(cls.root / "model/chat_template.jinja"), "sleep_on_idle": True}
        return SglangServer(cls.root / "model", log, address, "null", settings)


if __name__ == "__main__":
    unittest.main(verbosity=2)
