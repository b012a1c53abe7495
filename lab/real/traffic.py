"""Conversations whose prompts grow from turn to turn. They are the same in every run, whatever the engines respond."""

import random
from dataclasses import dataclass

TURNS = 4
WORDS = (  # noqa: SIM905
    "time year people way day man thing woman life child world school state family student group country problem hand part "
    "place case week company system program question work number night point home water room mother area money story fact"
).split()
"""Words that are one token in common vocabularies."""


@dataclass(frozen=True)
class Traffic:
    """Lengths of prompts: `first` tokens, and `added` more in each turn."""

    first: int
    added: int

    @property
    def last(self) -> int:
        """Tokens of a conversation's last prompt."""
        return self.first + (TURNS - 1) * self.added

    def prompt(self, conversation: str, turn: int) -> str:
        """Return a conversation's prompt in a turn, counted from 0."""
        words = random.Random(conversation).choices(WORDS, k=self.last)
        return " ".join(words[: self.first + turn * self.added])

    def round(self, conversations: int, turn: int) -> list[str]:
        """Return the same turn of several conversations."""
        return [self.prompt(f"round {number}", turn) for number in range(conversations)]

    def interleaved(self, conversations: int) -> list[str]:
        """Return all turns of other conversations, which speak in random order."""
        speakers = [number for number in range(conversations) for _ in range(TURNS)]
        random.Random(0).shuffle(speakers)
        turns = [0] * conversations
        prompts = []
        for number in speakers:
            prompts.append(self.prompt(f"interleaved {number}", turns[number]))
            turns[number] += 1
        return prompts
