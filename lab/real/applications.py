"""Five applications with many conversations. Three of them change their own prefix, each in another way."""

import json
import random
import string
import urllib.request
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

BREAKS = {"assistant": ("system_prompt", 1), "coding-agent": ("tool_order", 0), "researcher": ("compaction", 4)}
"""What each changes, and the number of the first changed message."""
NAMES = ["chat", "support"] * 3 + [*BREAKS]
"""The application of each conversation, in turn."""
TEMPLATE = (
    "{% for m in messages %}{{ m['role'] + ': ' + m['content'] + '\\n' }}"
    "{% if loop.first %}{% for t in tools or [] %}{{ t['function']['description'] }}{% endfor %}{% endif %}"
    "{% endfor %}assistant:"
)
"""A chat template that prints tools."""
OPEN = 64
"""Conversations at a time."""
TURNS = 8
CLIENTS = 4


@dataclass(frozen=True)
class Turn:
    """One request."""

    conversation: int
    number: int

    @property
    def application(self) -> str:
        """Name of the application that sends it."""
        return NAMES[self.conversation % len(NAMES)]

    def body(self) -> dict[str, object]:
        """Return its messages and tools, which are the same in every run."""
        rules = [_text(f"{self.application} {part}", 100) for part in range(2)]
        clock = f" It is {self.conversation}:{self.number}. " if self.application == "assistant" else ""
        messages = [{"role": "system", "content": clock.join(rules)}]
        for at in range(2 * self.number + 1):
            content = _text(f"{self.conversation} {at}", 50 if at else 600)
            messages.append({"role": "assistant" if at % 2 else "user", "content": content})
        if self.application == "researcher":
            del messages[3:-5]
        tools = [{"type": "function", "function": {"name": name, "description": _text(name, 20)}} for name in "abcdef"]
        if self.application == "coding-agent":
            random.Random(str(self)).shuffle(tools)
        return {"messages": messages, "tools": tools, "tool_choice": "none", "max_tokens": 2}


def turns(count: int, seed: int) -> Iterator[Turn]:
    """Return requests. Some conversations go on at once, and others after a long pause."""
    dice = random.Random(seed)
    slots = dice.choices(range(OPEN), [(slot + 1) ** -0.5 for slot in range(OPEN)], k=count)
    sent: Counter[int] = Counter()
    for slot in slots:
        ended, number = divmod(sent[slot], TURNS)
        sent[slot] += 1
        yield Turn(slot + OPEN * ended, number)


def send(url: str, model: str, salt: str, all_turns: Iterator[Turn]) -> None:
    """Send requests from several clients, those of one conversation one after the other."""

    def ask(turn: Turn, before: Future[None] | None) -> None:
        if before:
            before.result()
        body = json.dumps({"model": model, "cache_salt": salt, **turn.body()}).encode()
        headers = {"content-type": "application/json", "user-agent": f"{turn.application}/1.0"}
        with urllib.request.urlopen(urllib.request.Request(f"{url}/v1/chat/completions", body, headers), timeout=300) as response:
            response.read()

    latest: dict[int, Future[None]] = {}
    with ThreadPoolExecutor(CLIENTS) as clients:
        for turn in all_turns:
            latest[turn.conversation] = clients.submit(ask, turn, latest.get(turn.conversation))
    for last in latest.values():
        last.result()


def _text(seed: str, letters: int) -> str:
    return "".join(random.Random(seed).choices(string.ascii_lowercase, k=letters))
