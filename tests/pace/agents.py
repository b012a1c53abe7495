"""Agents on a simulated engine whose device and node are full."""

import heapq
import statistics
from dataclasses import dataclass

from hosts import Host
from serving import serving
from workload import DECODE_STEPS, GRAIN, LOGS, MEAN_TOKENS, RESTING_SHARE, Agent, team

TIGHT_ROUNDS = 8
"""Turns of each agent after which `tight` logs have settled: their first misses make a queue, and that makes further ones."""


@dataclass(frozen=True)
class Result:
    turns_per_minute: float
    ttft: float
    """The median, in seconds."""
    computed: float
    """Share of the prompt tokens, as are ``loaded`` and ``saved``."""
    loaded: float
    saved: float


def run(host: Host, memory: float, logs: str, weft: dict | None, *, turns: int, seed: int = 0) -> Result:
    """Measure so many turns, after at least half as many. ``memory`` is a multiple of the device's size."""
    host = host.coarse(GRAIN)
    working, resting = LOGS[logs](memory)
    agents = team(host, resting, RESTING_SHARE, 2 * seed + 1) + team(host, working, 1, 2 * seed)
    with serving(host, memory, weft) as engine:
        ended_sessions = round((memory + 1) * host.device_tokens / MEAN_TOKENS) - len(agents)
        for log in [agents[0].text(MEAN_TOKENS) for _ in range(ended_sessions)] + [agent.log for agent in agents]:
            engine.add(log, tokens=1)
            engine.finish()
        device, served = engine.device, serve(engine, agents)
        for _ in range(max(turns // 2, TIGHT_ROUNDS * len(agents) if logs == "tight" and weft is not None else 0)):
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
