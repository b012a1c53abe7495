"""A router in front of two real llama.cpp servers, used through OpenAI's and Anthropic's clients."""

import json
import os
import shutil
import socket
import subprocess
import time
import urllib.request
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import anthropic
import openai
import pytest

import tiny_model

SHORT, LONG = 512, 4096
HELLO = [{"role": "user", "content": "hello"}]
INSTALL = "micromamba create -y -p target/llama/cpp -c conda-forge llama.cpp; make llama PROGRAMS=target/llama/cpp/bin"


@dataclass
class Fleet:
    router: str
    admin: str
    engines: list

    def openai(self, url=None):
        return openai.OpenAI(base_url=f"{url or self.router}/v1", api_key="none", max_retries=0)

    def actual(self, headers):
        """The engine's counts for a response, as the router has read them."""
        page = f"{self.admin}/explain/{headers['x-weft-request-id']}"
        return until(lambda: (happened := fetch(page)["happened"])["outcome"] and happened)

    def output_tokens(self):
        with urllib.request.urlopen(f"{self.admin}/metrics") as page:
            return sum(int(line.split()[-1]) for line in page if line.startswith(b"weft_router_output_tokens_total"))


def fetch(url, body=None):
    data = json.dumps(body).encode() if body else None
    with urllib.request.urlopen(urllib.request.Request(url, data, {"content-type": "application/json"})) as response:
        return json.load(response)


def until(found):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(OSError):
            if value := found():
                return value
        time.sleep(0.05)
    pytest.fail("waited for a minute")


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    assert shutil.which("llama-server"), f"needs llama.cpp: {INSTALL}"
    model = tmp_path_factory.mktemp("model") / "tiny.gguf"
    tiny_model.write(model)
    with ExitStack() as running:

        def start(*command):
            process = running.enter_context(subprocess.Popen([str(word) for word in command]))
            running.callback(process.kill)

        engines = []
        for context in [SHORT, LONG]:
            port = free_port()
            options = ["--offline", "--threads", 1, "--parallel", 1, "--ctx-size", context]
            start("llama-server", "--model", model, "--host", "127.0.0.1", "--port", port, *options)
            engines.append(f"http://127.0.0.1:{port}")
            until(lambda: fetch(f"{engines[-1]}/health"))
        http, admin = (f"127.0.0.1:{free_port()}" for _ in range(2))
        listed = [word for url in engines for word in ["--engine", url]]
        start(os.environ["WEFT"], "router", "--set", f"http={http}", "--set", f"admin={admin}", *listed)
        states = lambda: [one["state"] for one in fetch(f"http://{admin}/state")["endpoints"]]  # noqa: E731
        until(lambda: states() == ["healthy"] * 2)
        yield Fleet(f"http://{http}", f"http://{admin}", engines)


@pytest.mark.parametrize("model", ["tiny.gguf", "gpt-3.5-turbo"])
def test_a_chat_gets_the_same_words_as_from_an_engine(fleet, model):
    def words(url):
        chat = fleet.openai(url).chat.completions.create(model=model, messages=HELLO, max_tokens=8, temperature=0)
        return chat.choices[0].message.content

    assert words(fleet.router) == words(fleet.engines[0]) != ""


def test_a_stream_without_usage_is_counted_and_its_next_turn_hits(fleet):
    messages = [{"role": "user", "content": "a long story, " * 60}]
    turns = []
    before = fleet.output_tokens()
    for _ in range(2):
        create = fleet.openai().chat.completions.with_raw_response.create
        raw = create(model="tiny.gguf", messages=messages, max_tokens=20, temperature=0, stream=True)
        text = "".join(event.choices[0].delta.content or "" for event in raw.parse())
        messages += [{"role": "assistant", "content": text}, *HELLO]
        turns.append(fleet.actual(raw.headers))
    assert turns[1]["hit_tokens"] >= turns[0]["prompt_tokens"] > 840
    assert fleet.output_tokens() - before == 40


def test_the_usage_of_a_long_stream_of_messages_is_read(fleet):
    client = anthropic.Anthropic(base_url=fleet.router, api_key="none", max_retries=0)
    before = fleet.output_tokens()
    with client.messages.stream(model="claude", messages=HELLO, max_tokens=200, extra_body={"temperature": 0}) as stream:
        usage = stream.get_final_message().usage
        actual = fleet.actual(stream.response.headers)
    assert actual["prompt_tokens"] == usage.input_tokens + usage.cache_read_input_tokens
    assert fleet.output_tokens() - before == usage.output_tokens == 200


def test_the_usage_of_a_response_is_read(fleet):
    raw = fleet.openai().responses.with_raw_response.create(model="any", input="hi", max_output_tokens=5, temperature=0)
    assert fleet.actual(raw.headers)["prompt_tokens"] == raw.parse().usage.input_tokens


def test_prompts_go_to_the_engine_that_they_fit(fleet):
    """A byte is a token here, so the router's estimate of the shorter ones is too low."""
    create = fleet.openai().chat.completions.create

    def ask(text):
        return create(model="tiny.gguf", messages=[{"role": "user", "content": text}], max_tokens=1, temperature=0)

    for number, letters in enumerate([SHORT + 100, LONG - 100] * 4):
        assert ask(str(number) * letters).usage.prompt_tokens > letters
    with pytest.raises(openai.BadRequestError, match=f"{LONG} tokens"):
        ask("x" * (LONG + 100))


def test_its_own_paths_are_passed_on_unless_they_show_other_clients(fleet):
    assert fetch(f"{fleet.router}/completion", {"prompt": "hi", "n_predict": 2, "temperature": 0})["content"]
    assert fetch(f"{fleet.router}/apply-template", {"messages": HELLO})["prompt"] == "<user>hello\n<assistant>"
    assert fetch(f"{fleet.engines[0]}/slots")
    with pytest.raises(OSError, match="404"):
        fetch(f"{fleet.router}/slots")
