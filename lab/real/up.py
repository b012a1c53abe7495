"""Runs a weft cluster with two real vLLM engines, shows a chat that outlives its engine, and lets you chat on."""

import argparse
import contextlib
import signal
import sys
import time
from pathlib import Path

import openai

import testbed as testbeds
from cluster import Cluster
from engine import Engine
from script import run_script, step
from testbed import HOSTS, Testbed

CONTEXT_TOKENS = 2048
RESPONSE_TOKENS = 48
CACHED_CONTEXTS = 8
"""Contexts that fit into each node."""
DOCUMENT = Path(__file__).parents[2] / "README.md"
DOCUMENT_CHARACTERS = 2500
"""The chat is about this much of the document, so that there is something to cache: about 700 tokens."""


class Chat:
    """A conversation through the router."""

    def __init__(self, cluster: Cluster, model: str) -> None:
        self._client = openai.OpenAI(base_url=f"{cluster.url}/v1", api_key="none", max_retries=0)
        self._model = model
        text = DOCUMENT.read_text()[:DOCUMENT_CHARACTERS]
        self._messages = [{"role": "system", "content": f"Answer briefly, from this text.\n\n{text}"}]
        self.engine = ""
        """The engine that answered last."""

    def ask(self, question: str) -> int:
        """Print the response as it comes, and what it took. Returns the number of cached tokens."""
        messages = [*self._messages, {"role": "user", "content": question}]
        began = time.monotonic()
        stream = self._client.chat.completions.create(
            model=self._model,
            messages=messages,
            max_tokens=RESPONSE_TOKENS,
            temperature=0,
            stream=True,
            stream_options={"include_usage": True},
        )
        self.engine = stream.response.headers["x-weft-endpoint"]
        text, ttft, prompt, cached = "", 0.0, 0, 0
        for chunk in stream:
            if chunk.choices and (piece := chunk.choices[0].delta.content):
                ttft = ttft or time.monotonic() - began
                text += piece
                print("".join(letter for letter in piece if letter.isprintable() or letter == "\n"), end="", flush=True)
            if chunk.usage:
                details = chunk.usage.prompt_tokens_details
                prompt, cached = chunk.usage.prompt_tokens, details.cached_tokens if details else 0
        print(f"\n    [{self.engine}: {cached} of {prompt} prompt tokens from the cache, TTFT {ttft:.2f} s]\n", flush=True)
        self._messages = [*messages, {"role": "assistant", "content": text}]
        return cached

    def forget(self) -> None:
        """Begin anew, with the same document."""
        del self._messages[1:]


def demonstrate(chat: Chat, engines: dict[str, Engine]) -> None:
    """Chat, kill the engine that has the chat, and chat on."""
    for question in ("What is weft?", "What do its routers do?"):
        print(f"> {question}")
        chat.ask(question)
    killed = engines[chat.engine]
    step(f"kill -9 {killed.name}\n")
    killed.kill()
    question = "Where does it store the cache?"
    print(f"> {question}")
    if not chat.ask(question):
        sys.exit(f"{chat.engine} found nothing in the cache: see its log, {engines[chat.engine].log}")
    step(f"starting {killed.name} again\n")
    killed.start()


def converse(chat: Chat, engines: dict[str, Engine]) -> None:
    """Chat until the input ends."""
    print("Your turn. /kill kills the engine that answered last, /new begins a new chat, Ctrl-C stops everything.\n")
    while True:
        try:
            line = input("> ").strip()
        except EOFError:
            return
        if line == "/kill":
            step(f"kill -9 {chat.engine}, and starting it again\n")
            engines[chat.engine].kill()
            engines[chat.engine].start()
        elif line == "/new":
            chat.forget()
        elif line:
            try:
                chat.ask(line)
            except openai.APIError as error:
                print(f"{error.message}\nIf the chat is too long, type /new. A killed engine takes a minute to come back.\n")


def run(testbed: Testbed, *, once: bool) -> None:
    """Start everything, and stop it again."""
    logs = testbed.state / "logs"
    with contextlib.ExitStack() as stack:
        step("starting 3 metadata members, 2 nodes and a router")
        cluster = Cluster(testbed, logs, CACHED_CONTEXTS * CONTEXT_TOKENS * testbed.token_bytes)
        stack.callback(cluster.stop)
        step(f"starting 2 engines of vLLM on {'GPUs' if testbed.gpus else 'the CPU'}, which takes a minute or two (logs: {logs})")
        engines = {}
        for host in HOSTS:
            engine = Engine(testbed, host, logs, cluster.connector(host), [f"--max-model-len={CONTEXT_TOKENS}"])
            stack.callback(engine.stop)
            engines[engine.name] = engine
        stack.callback(step, "stopping")
        for engine in engines.values():
            engine.wait_until_ready()
        cluster.wait_until(lambda: len(cluster.healthy_engines()) == len(HOSTS))
        step(f"chatting about the beginning of {DOCUMENT.name}\n")
        chat = Chat(cluster, testbed.model)
        demonstrate(chat, engines)
        step("`weft report` on this chat\n")
        print(cluster.report(), flush=True)
        if once:
            return
        print(f"OpenAI API: {cluster.url}/v1   console: {cluster.console} (its key is in {cluster.log})")
        print(f"`weft status --state {cluster.state}` shows members, nodes, endpoints and blocks\n")
        converse(chat, engines)
        print("\nServing until Ctrl-C.", flush=True)
        signal.pause()


def main() -> None:
    """Read the arguments, and run."""
    parser = argparse.ArgumentParser(prog="make up ENGINE=vllm ARGS=", description=__doc__)
    testbeds.add_arguments(parser, "target/up-vllm")
    parser.add_argument("--once", action="store_true", help="stop after the demonstration")
    args = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        run(testbeds.prepare(args), once=args.once)


if __name__ == "__main__":
    run_script(main)
