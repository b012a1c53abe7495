"""Coding agents on an engine whose device and node are full. Each sends its log, runs a tool, and sends the longer log."""

import heapq
import statistics
from dataclasses import dataclass

import numpy as np

from hosts import Host
from serving import serving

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


@dataclass(frozen=True)
class Result:
    turns_per_minute: float
    ttft: float
    """The median, in seconds."""
    computed: float
    """Share of the prompt tokens, as are ``loaded`` and ``saved``."""
    loaded: float
    saved: float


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


def run(host: Host, memory: float, logs: str, weft: dict | None, *, turns: int, seed: int = 0) -> Result:
    """Measure so many turns, after half as many. ``memory`` is a multiple of the device's size."""
    host = host.coarse(GRAIN)
    working, resting = LOGS[logs](memory)
    agents = team(host, resting, RESTING_SHARE, 2 * seed + 1) + team(host, working, 1, 2 * seed)
    with serving(host, memory, weft) as engine:
        ended_sessions = round((memory + 1) * host.device_tokens / MEAN_TOKENS) - len(agents)
        for log in [agents[0].text(MEAN_TOKENS) for _ in range(ended_sessions)] + [agent.log for agent in agents]:
            engine.add(log, tokens=1)
            engine.finish()
        device, served = engine.device, serve(engine, agents)
        for _ in range(turns // 2):
            next(served)
        begun, before = device.clock.now, device.counts.copy()
        tokens, waits = zip(*(next(served) for _ in range(turns)), strict=True)
        assert not engine.worker.read["wrong"], "the engine has read wrong pages"
        shares = ((device.counts[kind] - before[kind]) / sum(tokens) for kind in ("computed", "loaded", "saved"))
        return Result(turns * 60 / (device.clock.now - begun), statistics.median(waits), *shares)


def serve(engine, agents: list[Agent]):
    """Yield the prompt tokens and the TTFT of each turn."""
    clock = engine.device.clock
    due = sorted((clock.now + agent.run_tool([]), number) for number, agent in enumerate(agents))
    senders, sent_at = {}, {}
    while True:
        if not (senders or engine.core.scheduler.has_requests() or engine.core.batch_queue):
            clock.run_until(due[0][0])
        while due and due[0][0] <= clock.now:
            when, number = heapq.heappop(due)
            name = engine.add(agents[number].log, tokens=DECODE_STEPS)
            senders[name], sent_at[name] = number, when
        engine.step()
        for name in list(filter(engine.answers.get, senders)):
            agent, response = agents[senders[name]], engine.answers[name]
            if name in sent_at:
                yield len(agent.log), clock.now - sent_at.pop(name)
            if len(response) == DECODE_STEPS:
                heapq.heappush(due, (clock.now + agent.run_tool(response), senders.pop(name)))
