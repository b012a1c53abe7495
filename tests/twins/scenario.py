"""What users do to an engine, and what goes wrong around it, drawn from a seed."""

import random
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import NamedTuple

PROMPT_TOKENS_MAX = 900
NODE_FAULTS = ("hang", "stutter", "kill", "fill", "slow_copies", "heal")


@dataclass(frozen=True)
class Request:
    name: str
    prompt: tuple[int, ...]
    max_tokens: int = 1
    n: int = 1
    adapter: int = 0
    """0 for none."""
    image: int = 0
    """Comes before the prompt; 0 for none."""


class Action(NamedTuple):
    """A method of `player.Player`."""

    name: str
    arguments: tuple = ()


@dataclass
class Round:
    """Begins and ends with an engine that has no requests."""

    actions: list[Action] = field(default_factory=list)
    is_calm: bool = True
    """Whether all requests arrive at once, and run to their end. Only then do two engines have the same work."""


class Scenario:
    def __init__(
        self, seed: int, *, rounds: int = 7, adapters: int = 0, images: int = 0, node_faults=NODE_FAULTS, hook_faults: float = 0.3
    ) -> None:
        """`hook_faults`: the probability that a hook raises at some time."""
        self._chance = chance = random.Random(seed)
        self._seed = seed
        self._adapters, self._images = adapters, images
        self._systems = [self._tokens(chance.choice((64, 200, 384, 512))) for _ in range(3)]
        self._history: list[list[Request]] = []
        self._faults = node_faults if seed % 2 else ()
        self.rounds = [self._round() for _ in range(rounds)]
        for before, each in pairwise(self.rounds):
            # An interruption finds the engines at different points, and so leaves them different prompts and adapters.
            if each.is_calm and not before.is_calm:
                each.actions[:0] = [Action("reset"), *[Action("unload_adapters")] * bool(adapters)]
        if chance.random() < hook_faults:
            actions = chance.choice(self.rounds[rounds // 2 :]).actions
            actions.insert(chance.randrange(len(actions)), Action("fault", ("break_hook", chance.random())))

    def node_faults(self) -> list[set[str]]:
        """Return those that are present at some time of each round. One lasts until the next begins."""
        present, faults = [], []
        for each in self.rounds:
            begun = [action.arguments[0] for action in each.actions if action.name == "fault"]
            faults = faults[-1:] + [fault for fault in begun if fault in NODE_FAULTS]
            present.append(set(faults))
        return present

    def _round(self) -> Round:
        chance = self._chance
        actions = [self._between_rounds() for _ in range(chance.randrange(3))]
        actions += [*self._fault(), Action("add", (self._burst(),))]
        is_calm = chance.random() < 0.5
        for _ in range(chance.randint(1, 4)):
            actions += [Action("run", (chance.choice((0, 1, 1, 2, 3, 8)),)), *self._fault()]
            actions += [] if is_calm else [self._interruption()]
        return Round([*actions, Action("finish")], is_calm)

    def _between_rounds(self) -> Action:
        weights = self._chance.randrange(2)
        return self._chance.choice([*[Action("reset")] * 4, Action("train", (weights,)), Action("sleep", (1, "abort"))])

    def _interruption(self) -> Action:
        chance = self._chance
        if chance.random() < 0.25:
            return Action("add", (self._burst(),))
        names = [request.name for request in self._history[-1]]
        return chance.choice(
            [
                Action("abort", (chance.sample(names, chance.randint(1, len(names))),)),
                Action("abort", (names[:1],)),
                Action("reset"),
                Action("preempt"),
                Action("sleep", (chance.randrange(2), chance.choice(("abort", "keep", "keep")))),
                Action("update", (chance.randrange(2),)),
            ]
        )

    def _fault(self) -> list[Action]:
        return [Action("fault", (self._chance.choice(self._faults),))] if self._faults and self._chance.random() < 0.2 else []

    def _burst(self) -> list[Request]:
        """New chats with common system prompts; or earlier ones, again or with their next turn."""
        chance = self._chance
        if self._history and chance.random() < 0.7:
            more = chance.choice((0, 0, 9, 100))
            burst = [replace(one, prompt=one.prompt + self._tokens(more)) for one in chance.choice(self._history)]
        else:
            systems, own = chance.sample(self._systems, chance.randint(1, 2)), chance.choice((1, 8, 60, 200))
            prompts = [
                chance.choice(systems) + self._tokens(chance.randint(1, own)) for _ in range(chance.choice((1, 4, 12, 20)))
            ]
            burst = [
                Request("", prompt, adapter=chance.randint(0, self._adapters), image=chance.randint(0, self._images))
                for prompt in prompts
            ]
        tokens, n = chance.choice((1, 5, 12, 30)), chance.choice((1, 1, 3)) if len(burst) <= 4 else 1
        name = f"s{self._seed}b{len(self._history)}r"
        burst = [
            replace(one, name=f"{name}{at}", prompt=one.prompt[:PROMPT_TOKENS_MAX], max_tokens=tokens, n=n)
            for at, one in enumerate(burst)
        ]
        self._history.append(burst)
        return burst

    def _tokens(self, count: int) -> tuple[int, ...]:
        return tuple(self._chance.choices(range(10, 260), k=count))
