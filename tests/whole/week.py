"""What an operator does in a week, and what happens to them, in a seeded order."""

import contextlib
import http.client
import json
import math
import random
import signal
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from engine import READY_SECONDS
from harness.ports import metric
from harness.waiting import await_that
from script import step
from testbed import HOSTS

from agents import USUAL, Agents
from client import PATIENCE, Response, ask
from engines import CTRL_C, KUBERNETES, QUEUED_MAX, SYSTEMD, Vllm
from installation import Installation

TURNS_BETWEEN = 24
STOPS = SYSTEMD, KUBERNETES, CTRL_C
NODE_COUNTS = {
    "tokens loaded from memory": 'weft_node_loaded_tokens_total{model="tiny",source="host"}',
    "from drives": 'weft_node_loaded_tokens_total{model="tiny",source="disk"}',
    "from peers": 'weft_node_loaded_tokens_total{model="tiny",source="peer"}',
    "verified": "weft_node_verified_tokens_total",
    "blocks evicted": "weft_node_evicted_blocks_total",
    "left to a device": "weft_node_dropped_copies_total",
}
"""A week without one of these has not tested it."""


class Span(NamedTuple):
    engine: str
    began: float
    ended: float

    def touches(self, response: Response) -> bool:
        return response.engine == self.engine and response.began < self.ended and response.ended > self.began


class Week:
    def __init__(self, installation: Installation, agents: Agents, seed: int) -> None:
        self._installation, self._weft, self._engines = installation, installation.weft, installation.engines
        self._agents = agents
        self._seed = seed
        self._chance = random.Random(seed)
        self.aborts: list[Span] = []
        """When the operator has had an engine end requests."""
        self.updates: list[tuple[Span, int]] = []
        """When engines have loaded weights, and which."""
        self.counts = Counter()

    def play(self) -> None:
        events = [(event, host) for event in (self.reset, self.pause, self.sleep) for host in HOSTS]
        once = self.new_weights, self.rollout, self.restart_node, self.lose_leader, self.clear_node, self.clear_chat
        once += (self.refuse,) if self._installation.kind is Vllm else ()
        events += [(event, self._chance.choice(HOSTS)) for event in once]
        self._chance.shuffle(events)
        for host in HOSTS:
            self.counts.subtract(self._counts_of(host))
        self._agents.await_turns(4 * TURNS_BETWEEN)
        for event, host in events:
            self.counts["requests seen waiting"] += metric(self._engines[host].url, self._engines[host].waiting)
            step(f"seed {self._seed}, request {len(self._agents.responses)}: {event.__name__}, host {host}")
            event(host)
            self._agents.await_turns(TURNS_BETWEEN)
        for host in HOSTS:
            self.counts.update(self._counts_of(host))

    def versions_of(self, response: Response) -> set[int]:
        """The weights that may have computed a response."""
        own = [(span, version) for span, version in self.updates if span.engine == response.engine]
        before = [0, *(version for span, version in own if span.ended <= response.began)][-1]
        return {before, *(version for span, version in own if span.touches(response))}

    def reset(self, host: int) -> None:
        self._engines[host].reset()

    def pause(self, host: int) -> None:
        self._halt(host, lambda mode: self._engines[host].pause(mode, self._chance), self._engines[host].resume)

    def sleep(self, host: int) -> None:
        self._halt(host, self._engines[host].sleep, self._engines[host].wake)

    def new_weights(self, first: int) -> None:
        """One engine after the other gets them, and then they are rolled back."""
        for version in (1, 0):
            for host in sorted(HOSTS, key=lambda host: host != first):
                engine, began = self._engines[host], time.monotonic()
                with self._aborting(host) if engine.aborts_for_weights else contextlib.nullcontext():
                    engine.load_weights(self._installation.weights[version])
                self.updates.append((Span(engine.name, began, time.monotonic()), version))
                self._agents.await_turns(TURNS_BETWEEN)

    def rollout(self, host: int) -> None:
        engine = self._engines[host]
        kill, number = stop = STOPS[self._seed % len(STOPS)]
        with self._aborting(host):
            kill(engine.pid, number)
            # A router's probe may come at any moment.
            with contextlib.suppress(OSError, http.client.HTTPException):
                until = time.monotonic() + PATIENCE
                while time.monotonic() < until:
                    urllib.request.urlopen(f"{engine.url}/{engine.probe}", timeout=PATIENCE).close()
            engine.wait(PATIENCE)
            engine.kill()
        if stop in engine.orderly_stops:
            assert "the write-back has ended" in engine.output(), f"{engine.name} had no time to write its blocks back"
        engine.start()
        self._agents.await_turns(2 * TURNS_BETWEEN)
        # Under load, its imports would take half of the week.
        with self._agents.resting():
            engine.wait_until(lambda: engine.loading in engine.output(), READY_SECONDS)
        engine.wait_until_ready()
        self._weft.router.await_engines(len(HOSTS))

    def restart_node(self, host: int) -> None:
        node = self._weft.nodes[host]
        self.counts.update(self._counts_of(host))
        node.send_signal(self._chance.choice((signal.SIGTERM, signal.SIGKILL)))
        node.wait(PATIENCE)
        node.start()
        self._weft.await_node(host)
        await_that("its engine stores again", lambda: metric(self._weft.admin(host), "weft_node_stored_blocks_total"), PATIENCE)

    def lose_leader(self, _host: int) -> None:
        leader = await_that("a member leads", self._leader, PATIENCE)
        self._weft.members[leader].kill()
        await_that("another one leads", lambda: self._leader() not in {None, leader}, PATIENCE)
        self._weft.members[leader].start()

    def clear_node(self, host: int) -> None:
        self._clear(f"--node=node-{host}")

    def clear_chat(self, _host: int) -> None:
        file = self._installation.folder / "cleared.json"
        file.write_text(json.dumps([one.request["prompt"] for one in self._agents.responses if "prompt" in one.request][-1]))
        self._clear("--model=tiny", f"--tokens={file}")

    def refuse(self, _host: int) -> None:
        """A client repeats a request that no engine takes."""
        self._weft.router.await_engines(len(HOSTS))
        for _ in range(3):
            error = ask(self._weft.router.url, USUAL | {"prompt": "many", "n": 2 * QUEUED_MAX, "temperature": 1}).error
            assert error.startswith("503"), error
            assert "full" not in self._weft.router.states(), "engines are blamed for a request that all refuse"

    def _halt(self, host: int, begin: Callable[[str], None], end: Callable[[], None]) -> None:
        mode = self._chance.choice(self._engines[host].modes)
        with self._aborting(host) if mode == "abort" else contextlib.nullcontext():
            begin(mode)
        time.sleep(self._chance.uniform(0, 3))
        end()

    @contextlib.contextmanager
    def _aborting(self, host: int):
        self.aborts.append(Span(self._engines[host].name, time.monotonic(), math.inf))
        yield
        self.aborts[-1] = self.aborts[-1]._replace(ended=time.monotonic())

    def _clear(self, *scope: str) -> None:
        """While a node or the leader is away, the command asks to be repeated."""
        await_that("the clear succeeds", lambda: self._weft.operate("clear", "--yes", *scope), PATIENCE)

    def _leader(self) -> int | None:
        members = json.loads(self._weft.operate("metadata", "list", "--json"))["members"]
        return next((one["id"] for one in members if one["role"] == "leader"), None)

    def _counts_of(self, host: int) -> dict[str, float]:
        return {name: metric(self._weft.admin(host), series) for name, series in NODE_COUNTS.items()}
