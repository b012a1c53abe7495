"""Agents that keep the engines saturated. Each turn has the responses to the earlier ones."""

import contextlib
import itertools
import random
import string
import threading
from concurrent.futures import ThreadPoolExecutor

from harness.waiting import await_that

from client import PATIENCE, Response, ask

CLIENTS = 12
SESSIONS_EACH = 3
"""While one has its turn, the others wait for their tools."""
CONTEXT_TOKENS = 1536
USUAL = {"model": "tiny", "temperature": 0, "return_token_ids": True, "return_tokens_as_token_ids": True}


def words(chance: random.Random, length: int) -> str:
    """The tiny tokenizer makes about a token of each letter."""
    return "".join(chance.choices(string.ascii_lowercase + "    ", k=length))


SYSTEM = words(random.Random(0), 200)


def session(seed: str, *, streams_chats: bool):
    """Yields requests, and is sent their responses: a chat, or token IDs as in a trainer's rollout."""
    chance = random.Random(seed)
    is_chat = chance.random() < 0.5
    is_streamed = chance.random() < 0.7 and (streams_chats or not is_chat)
    manner = USUAL | ({"stream": True, "stream_options": {"include_usage": True}} if is_streamed else {})
    messages, prompt = [{"role": "system", "content": SYSTEM}], list(SYSTEM.encode())
    added, length = chance.randint(200, 700), 0
    while length < CONTEXT_TOKENS - 300:
        text = words(chance, added)
        messages, prompt = [*messages, {"role": "user", "content": text}], [*prompt, *text.encode()]
        content = {"messages": messages, "logprobs": True, "top_logprobs": 2} if is_chat else {"prompt": prompt, "logprobs": 2}
        response = yield manner | content | {"max_tokens": chance.randint(1, 24), "stop_token_ids": list(range(100, 110))}
        messages, prompt = [*messages, {"role": "assistant", "content": response.text}], prompt + response.tokens
        added, length = chance.randint(5, 100), response.usage["total_tokens"]


def agent(seed: str, *, streams_chats: bool):
    for number in itertools.count():
        yield from session(f"{seed} {number}", streams_chats=streams_chats)


class Agents:
    def __init__(self, url: str, seed: int, *, streams_chats: bool) -> None:
        self.responses: list[Response] = []
        self._streams_chats = streams_chats
        self._url = url
        self._is_over = threading.Event()
        self._gate = threading.Lock()
        self._pool = ThreadPoolExecutor(CLIENTS)
        self._clients = [self._pool.submit(self._run, f"{seed} {number}") for number in range(CLIENTS)]

    def await_turns(self, count: int) -> None:
        first = len(self.responses)
        await_that(f"{count} more turns end", lambda: sum(one.is_whole for one in self.responses[first:]) >= count, 2 * PATIENCE)

    @contextlib.contextmanager
    def resting(self):
        with self._gate:
            yield

    def close(self) -> None:
        self._is_over.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()

    def _run(self, seed: str) -> None:
        chance = random.Random(seed)
        agents = [agent(f"{seed} {number}", streams_chats=self._streams_chats) for number in range(SESSIONS_EACH)]
        requests = {one: next(one) for one in agents}
        while not self._is_over.is_set():
            with self._gate:
                turn = chance.choice(list(requests))
            response = ask(self._url, requests[turn])
            self.responses.append(response)
            if response.is_whole:
                requests[turn] = turn.send(response)
            else:
                self._is_over.wait(0.5)
