"""Plays a scenario on an engine, and records what its user sees.

The engine steps only while it has requests, as in a trainer's process. Nothing here knows of weft, or waits for it.
"""

import random
import time
from collections import Counter
from dataclasses import dataclass, field

from scenario import Request, Scenario

PATIENCE = 20.0
"""Seconds without a token after which an engine counts as hung."""


def is_tie(logprobs: list[float]) -> bool:
    """Whether the two likeliest tokens are so close that another batch, and so another rounding, may swap them."""
    second, first = sorted(logprobs)[-2:]
    return first - second < 0.15


@dataclass
class Response:
    tokens: list[int] = field(default_factory=list)
    weights: list[int] = field(default_factory=list)
    """Which weights have computed each token."""
    ties: set[int] = field(default_factory=set)
    """Positions at which rounding may decide between two tokens."""
    is_aborted: bool = False


@dataclass
class Record:
    responses: dict[tuple[str, int], Response] = field(default_factory=dict)
    calls: list[tuple[str, object]] = field(default_factory=list)
    """What each has returned or raised."""
    costs: list[Counter[str]] = field(default_factory=list)
    """Of each round."""


class Player:
    """`engine` has `add`, `step`, `abort`, `load_weights`, `take_costs`, perhaps `unload_adapters`, and as `api` vLLM's `LLM`."""

    def __init__(self, engine, faults=None) -> None:
        self._engine, self._faults = engine, faults
        self._record = Record()
        self._open: dict[tuple[str, int], int] = {}
        """Length that each unfinished response will have."""
        self._round: list[str] = []
        """Names of this round's requests."""
        self._weights = 0

    def play(self, scenario: Scenario) -> Record:
        for each in scenario.rounds:
            self._round.clear()
            for name, arguments in each.actions:
                getattr(self, name)(*arguments)
            self._record.costs.append(self._engine.take_costs())
        # The reset is refused if a page has leaked.
        self._round.clear()
        self.train(0)
        self.fault("heal")
        return self._record

    def add(self, requests: list[Request]) -> None:
        for request in requests:
            self._round.append(request.name)
            for index in range(request.n):
                self._record.responses[request.name, index] = Response()
                self._open[request.name, index] = request.max_tokens
            self._engine.add(request)

    def run(self, steps: int) -> None:
        for _ in range(steps):
            self._step()

    def finish(self) -> None:
        last = time.monotonic()
        while self._open:
            if self._step():
                last = time.monotonic()
            assert time.monotonic() - last < PATIENCE, f"requests hang: {sorted(self._open)}"

    def abort(self, names: list[str]) -> None:
        self._engine.abort(names)
        for key in [key for key in self._open if key[0] in names]:
            del self._open[key]
            self._record.responses[key].is_aborted = True

    def reset(self) -> None:
        # It is refused while a request runs, and one engine may be a step ahead of the other.
        self._call("reset_prefix_cache", is_racy=bool(self._round))

    def unload_adapters(self) -> None:
        self._engine.unload_adapters()

    def preempt(self) -> None:
        self._call("reset_prefix_cache", reset_running_requests=True)

    def sleep(self, level: int, mode: str) -> None:
        """Level 0 is a pause."""
        self._call("sleep", level=level, mode=mode)
        if mode == "abort":
            self.abort(self._round)
        self._call("wake_up")

    def train(self, weights: int) -> None:
        """As a trainer does between two rollouts."""
        self._load(weights)
        self.reset()

    def update(self, weights: int) -> None:
        """As a trainer does in the middle of a rollout."""
        self._call("sleep", level=0, mode="keep")
        # Tokens of the old weights may be on their way.
        self._step()
        self._load(weights)
        self.preempt()
        self._call("wake_up")

    def fault(self, name: str, *arguments) -> None:
        if self._faults is not None:
            getattr(self._faults, name)(*arguments)

    def _load(self, weights: int) -> None:
        self._weights = weights
        self._engine.load_weights(weights)

    def _call(self, name: str, *, is_racy: bool = False, **arguments) -> None:
        try:
            result = getattr(self._engine.api, name)(**arguments)
            result = "returned" if is_racy else result
        except Exception as error:
            result = repr(error)
        self._record.calls.append((f"{name} {arguments}", result))

    def _step(self) -> bool:
        """Returns whether a token has come."""
        tokens = [token for token in self._engine.step() if token[0] in self._open] if self._open else []
        for key, token, is_close in tokens:
            response = self._record.responses[key]
            if is_close:
                response.ties.add(len(response.tokens))
            response.tokens.append(token)
            response.weights.append(self._weights)
            if len(response.tokens) == self._open[key]:
                del self._open[key]
        return bool(tokens)


class LatePlayer(Player):
    """Some requests of a burst arrive a step after the one before, as if they had waited for a lookup."""

    def __init__(self, engine, seed: int) -> None:
        super().__init__(engine)
        self._chance = random.Random(seed)

    def add(self, requests: list[Request]) -> None:
        for request in requests:
            super().add([request])
            self.run(self._chance.choice((0, 0, 1)))
