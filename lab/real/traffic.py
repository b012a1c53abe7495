"""Sessions of coding agents, and the order of their requests. It is the same in every run, whatever the engines respond."""

import heapq
import itertools
import math
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

TOKEN_IDS = range(3, 300)
"""In every vocabulary."""
SYSTEM_TOKENS = 16_000
"""Instructions and tools, which all agents have in common."""
RESPONSE_SECONDS = 8
"""Least time from one request of a session to the next."""

# Median and sigma of log-normal distributions, near those of the Claude Code sessions in callanjfox/kv-cache-tester (94f6046d).
TURNS = (42, 1.0)
FIRST_TOKENS = (55_000, 0.8)
ADDED_TOKENS = (620, 1.45)
OUTPUT_TOKENS = (213, 1.2)
PAUSE_SECONDS = (9, 2.0)


@dataclass(frozen=True)
class Turn:
    """A request of a session, so many seconds after the last response."""

    prompt: list[int]
    output_tokens: int
    pause_seconds: float


@dataclass(frozen=True)
class Request:
    """A turn, with its place in the replay."""

    session: int
    turn: Turn
    host: int
    last_host: int
    """That of the turn before."""


def tokens(seed: object, count: int) -> list[int]:
    """Return tokens that only depend on the seed."""
    return random.Random(str(seed)).choices(TOKEN_IDS, k=count)


def generated(shrink: int) -> Iterator[Iterator[Turn]]:
    """Return endless sessions, whose lengths are divided by `shrink`."""
    return (_session(number, shrink) for number in itertools.count())


def _session(number: int, shrink: int) -> Iterator[Turn]:
    chance = random.Random(number)

    def draw(median: float, sigma: float) -> float:
        return chance.lognormvariate(math.log(median), sigma)

    prompt = tokens("system", SYSTEM_TOKENS // shrink)
    for turn in range(math.ceil(draw(*TURNS))):
        added = draw(*(ADDED_TOKENS if turn else FIRST_TOKENS))
        prompt = prompt + tokens((number, turn), math.ceil(added / shrink))
        yield Turn(prompt, math.ceil(draw(*OUTPUT_TOKENS) / shrink), draw(*PAUSE_SECONDS))


def interleave(sessions: Iterator[Iterator[Turn]], agents: int, context_tokens: int) -> Iterator[tuple[int, Turn]]:
    """Yield the turns of `agents` sessions at a time, in the order of their pauses. A session ends when its context is full."""
    numbered = enumerate(sessions)
    due: list[tuple[float, int, Turn, Iterator[Turn]]] = []

    def schedule(now: float, candidates: Iterator[tuple[int, Iterator[Turn]]]) -> None:
        for number, session in candidates:
            turn = next(session, None)
            if turn and len(turn.prompt) + turn.output_tokens <= context_tokens:
                heapq.heappush(due, (now + RESPONSE_SECONDS + turn.pause_seconds, number, turn, session))
                return

    for _ in range(agents):
        schedule(0, numbered)
    while due:
        now, number, turn, session = heapq.heappop(due)
        yield number, turn
        schedule(now, itertools.chain([(number, session)], numbered))


def unequal(turns: Sequence[tuple[int, Turn]], shrink: int) -> list[tuple[int, Turn]]:
    """Make short chats of every other session: after the system prompt, they have an eighth of their tokens."""
    system = SYSTEM_TOKENS // shrink
    chats = set(list(dict.fromkeys(number for number, _ in turns))[1::2])

    def shortened(turn: Turn) -> Turn:
        return replace(turn, prompt=turn.prompt[: system + max(0, len(turn.prompt) - system) // 8])

    return [(number, shortened(turn) if number in chats else turn) for number, turn in turns]


def route(
    turns: Sequence[tuple[int, Turn]], hosts: Sequence[int], *, is_sticky: bool, moves: float, alone: int = 0
) -> list[Request]:
    """Give the turns to the hosts in turn; if sticky, the sessions. With the chance `moves`, a turn takes its session along.

    For the first `alone` turns, there is only the first host.
    """
    chance, rotation = random.Random(0), itertools.cycle(hosts)
    homes: dict[int, int] = {}
    requests: list[Request] = []
    for session, turn in turns:
        last = homes.get(session)
        host = last if is_sticky and last is not None else next(rotation)
        if last is not None and chance.random() < moves:
            host = chance.choice([other for other in hosts if other != last])
        if len(requests) < alone:
            host = hosts[0]
        homes[session] = host
        requests.append(Request(session, turn, host, host if last is None else last))
    return requests
