"""Coding agents. Each sends its log, runs a tool, and sends the longer log."""

import numpy as np

from hosts import Host

GRAIN = 16
FIRST_TOKENS, LAST_TOKENS = 20_000 // GRAIN, 60_000 // GRAIN
"""Of a session's log. After its last turn, the agent begins another session."""
MEAN_TOKENS = (FIRST_TOKENS + LAST_TOKENS) // 2
TOOL_TOKENS = 1000 // GRAIN
DECODE_STEPS = 32
PREFILL_SHARE = 0.5
"""Of the engine's time, if every turn were a hit and answered at once. The time that tools take follows from this."""
RESTING_SHARE = 0.03
"""Of the turns, for all agents together that wait for people."""
LOGS = {
    "fit": lambda memory: (0.7 * memory, 0),
    "resting": lambda memory: (0.7 * memory, 0.3 * memory + 0.6),
    "tight": lambda memory: (memory + 0.6, 0),
    "excess": lambda memory: (1.5 * (memory + 1), 0),
}
"""Sizes of the logs of working agents and of resting ones. Like the memory's, they are multiples of the device's."""


class Agent:
    """Has the same turns and pauses whatever the engine does."""

    def __init__(self, seed: tuple[int, int], progress: float, tool_seconds: float) -> None:
        self._dice = np.random.default_rng(seed)
        self._tool_seconds = tool_seconds
        self.log = self.text(FIRST_TOKENS + int(progress * (LAST_TOKENS - FIRST_TOKENS)))

    def text(self, tokens: int) -> list[int]:
        return self._dice.integers(0, 256, tokens).tolist()

    def run_tool(self, response: list[int]) -> float:
        """Make the next prompt. Returns how long that takes."""
        self.log = self.log + response + self.text(TOOL_TOKENS) if len(self.log) < LAST_TOKENS else self.text(FIRST_TOKENS)
        return self._dice.exponential(self._tool_seconds)


def team(host: Host, size: float, share: float, seed: int) -> list[Agent]:
    """Return agents whose logs have ``size`` times the device's tokens, and who send this share of the load."""
    count = round(size * host.device_tokens / MEAN_TOKENS)
    new_tokens = TOOL_TOKENS + FIRST_TOKENS * (TOOL_TOKENS + DECODE_STEPS) / (LAST_TOKENS - FIRST_TOKENS)
    tool_seconds = count * new_tokens / host.prefill_speed / PREFILL_SHARE / share
    return [Agent((seed, number), (number + 0.5) / count, tool_seconds) for number in range(count)]
