"""One replay: a cache and two new engines in one situation."""

import contextlib
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil

import load
import traffic
from caches import OwnCaches
from engine import PAGE_TOKENS, Engine
from engine_sglang import SglangEngine
from testbed import HOSTS, Testbed
from traffic import Request, Turn
from workloads import MOVES, Situation, Workload

Server = Engine | SglangEngine


@dataclass
class Measurement:
    """What a replay took."""

    computed_tokens: int
    cpu_seconds: float
    """Of engines and cache together, without their starts."""
    ttfts: list[float]
    responses: list[list[int]]


@dataclass(frozen=True)
class Trial:
    """What all replays of a comparison have in common."""

    testbed: Testbed
    workload: Workload
    turns: Sequence[tuple[int, Turn]]
    is_throttled: bool

    def turns_in(self, situation: Situation) -> Sequence[tuple[int, Turn]]:
        """Return the turns of a situation."""
        return traffic.unequal(self.turns, self.workload.shrink) if situation.is_unequal else self.turns

    def run(self, situation: Situation, arm: type[OwnCaches], logs: Path) -> Measurement:
        """Start everything, replay the turns, and stop it again."""
        device_bytes = self.workload.device_tokens * self.testbed.token_bytes
        cache = arm(self.testbed, logs, int(situation.memory * device_bytes), situation.drive * device_bytes, situation.lenders)
        half = len(self.turns) // 2
        moves, alone = MOVES * situation.is_disturbed, half * situation.is_growing
        requests = traffic.route(self.turns_in(situation), HOSTS, is_sticky=arm.is_sticky, moves=moves, alone=alone)
        measurement = Measurement(0, 0, [], [])
        engines: dict[int, Server] = {}

        def start_engines(hosts: Sequence[int]) -> float:
            for host in hosts:
                engines[host] = cache.engine(host, self.workload, situation.device * self.workload.device_tokens)
                stack.callback(engines[host].stop)
            for host in hosts:
                engines[host].wait_until_ready()
            if cache.router:
                cache.router.await_engines(len(engines))
            return max(self._warm_up(engines[host]) for host in hosts)

        with contextlib.ExitStack() as stack:
            cache.start(stack)
            tokens_per_second = start_engines(HOSTS[:1] if situation.is_growing else HOSTS)
            if self.is_throttled:
                cache.throttle(stack, tokens_per_second * self.testbed.token_bytes)
            self._replay(requests[:half], engines, cache, measurement)
            if situation.is_growing:
                start_engines(HOSTS[1:])
            if situation.is_disturbed:
                engines[HOSTS[-1]].stop()
                engines[HOSTS[-1]].start()
                engines[HOSTS[-1]].wait_until_ready()
            self._replay(requests[half:], engines, cache, measurement)
            cache.save_metrics()
        return measurement

    def _warm_up(self, engine: Server) -> float:
        """Return the tokens a second at which an engine computes a prompt of the mean length."""
        load.complete(engine, Turn(traffic.tokens("first", PAGE_TOKENS - 1), 1, 0), {})
        length = sum(len(turn.prompt) for _, turn in self.turns) // len(self.turns)
        began = time.monotonic()
        load.complete(engine, Turn(traffic.tokens(engine.name, length), 1, 0), {})
        return length / (time.monotonic() - began)

    def _replay(self, requests: Sequence[Request], engines: dict[int, Server], cache: OwnCaches, into: Measurement) -> None:
        def send(request: Request) -> load.Response:
            hint = cache.hint(request.last_host) if request.host != request.last_host else {}
            return load.complete(cache.router or engines[request.host], request.turn, {"model": self.testbed.model, **hint})

        def computed_tokens() -> int:
            return sum(engine.computed_tokens() for engine in engines.values()) + cache.hidden_tokens()

        pids = [*cache.pids(), *(engine.pid for engine in engines.values())]
        tokens_before, cpu_before = computed_tokens(), cpu_seconds(pids)
        responses = load.replay(requests, self.workload.concurrency, send)
        into.cpu_seconds += cpu_seconds(pids) - cpu_before
        into.computed_tokens += computed_tokens() - tokens_before
        into.ttfts += [response.ttft_seconds for response in responses]
        into.responses += [response.tokens for response in responses]


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the processor time that these processes and their children have had."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(psutil.NoSuchProcess):
            first = psutil.Process(pid)
            for process in [first, *first.children(recursive=True)]:
                times = process.cpu_times()
                total += times.user + times.system
    return total
