"""Twins of vLLM's classes, with many seeds and weft's default settings. SEEDS: how many, from FIRST_SEED on."""

import contextlib
import itertools
import logging
import math
import os
import random
import tempfile
import unittest
from collections import Counter
from pathlib import Path
from unittest import mock

from engine import make_model

# isort: split

from node import Node, await_that, connector_config
from weft_kv.vllm.scheduler.speed import Speed
from weft_kv.vllm.worker import WorkerHalf

from classes import LAYERS, ClassesTwin
from faults import Faults
from player import LatePlayer, Player, Record
from scenario import Scenario
from stream import STREAM
from verdict import calm_costs, differences, excesses

FIRST_SEED, SEEDS = int(os.environ.get("FIRST_SEED", "0")), int(os.environ.get("SEEDS", "16"))
KEPT_SEEDS = [210, 587, 887] if SEEDS > 1 else []
"""Those of rare faults. 210: a sample has an image. 587: a burst with more adapters than slots waits for write-backs.
887: the node has lost the states of recurrent chats with a common system prompt."""

TOKENS_PER_SECOND = 2000
"""What the connector measures: a large model's pace. The classes compute nothing, so sooner than a recalled block returns."""

AMPLE_PAGES = 2000
"""A device that evicts nothing."""
DISPLACED_SHARE = 0.02
"""Of the rounds in which saves wait on a smaller one, so many may exceed the bound on computed tokens."""


def draw(seed: int) -> tuple[Scenario, str, dict, dict]:
    """Return a scenario, a kind of model, and settings of vLLM and of weft."""
    chance = random.Random(f"engine {seed}")
    kind, adapters = chance.choice(("full", "full", "window", "recurrent")), chance.choice((0, 0, 8))
    vllm = {
        "num_gpu_blocks_override": chance.choice((140, 250, AMPLE_PAGES)),
        "max_num_seqs": chance.choice((4, 32)),
        "max_num_batched_tokens": chance.choice((512, 16384)),
        "async_scheduling": chance.random() < 0.5,
        "tensor_parallel_size": chance.choice((1, 1, 2)),
        "enable_prefix_caching": kind == "recurrent" or chance.random() < 0.9,
    }
    vllm |= {"enable_lora": True, "max_loras": 3} if adapters else {}
    weft = {"layout": "former"} if kind == "window" and chance.random() < 0.5 else {}
    return Scenario(seed, adapters=adapters, images=chance.choice((0, 0, 2))), kind, vllm, weft


def count_node_tokens(twin: ClassesTwin, node: Node, faults: Faults) -> None:
    """Add to the costs of each round what the node has loaded for it."""
    take, before = twin.take_costs, 0

    def take_costs() -> Counter[str]:
        nonlocal before
        costs = take()
        if faults.is_calm:
            costs["node_tokens"] = node.metric('weft_node_loaded_tokens_total{model="tiny",source="host"}') - before
            before += costs["node_tokens"]
        return costs

    twin.take_costs = take_costs


def allow_for_late_arrivals(twin: ClassesTwin, scenario: Scenario, alone: Record) -> None:
    """Raise each round's computed tokens to the most that the engine without weft needs if requests are a little late."""
    for seed in range(8):
        for costs, late in zip(alone.costs, LatePlayer(twin, seed).play(scenario).costs, strict=True):
            costs["computed_tokens"] = max(costs["computed_tokens"], late["computed_tokens"])


def allow_for_skipped_tails(scenario: Scenario, alone: Record, with_weft: Record) -> None:
    """A load that passes a branch leaves no tail there on the device. If the node is down in the next round, that is computed."""
    loaded = 0
    for faults, expected, got in zip(scenario.node_faults(), alone.costs, with_weft.costs, strict=True):
        if {"hang", "kill"} & faults:
            expected["computed_tokens"] += loaded
        loaded = got["loaded_tokens"]


def rounds_of_waiting_saves(scenario: Scenario) -> list[int]:
    """Return the calm rounds in which saves keep their pages for many steps."""
    rounds = enumerate(zip(scenario.rounds, scenario.node_faults(), strict=True))
    return [number for number, (each, faults) in rounds if each.is_calm and {"hang", "slow_copies"} & faults]


class Twins(unittest.TestCase):
    def setUp(self):
        self.model = make_model(Path(self.enterContext(tempfile.TemporaryDirectory())))
        self.enterContext(STREAM.late())
        measured = Speed.ends
        self.enterContext(mock.patch.object(Speed, "ends", lambda speed: measured(speed) and TOKENS_PER_SECOND))

    def test_pages_are_wrong_only_if_saves_or_loads_do_not_wait_for_the_engine(self):
        for kind, is_direct, hasty in itertools.product(LAYERS, (True, False), ("", "_save", "_load")):
            with self.subTest(kind=kind, is_direct=is_direct, hasty=hasty), contextlib.ExitStack() as stack:
                if hasty:
                    real = getattr(WorkerHalf, hasty)
                    stack.enter_context(mock.patch.object(WorkerHalf, hasty, lambda *args, real=real: real(*args[:-1], None)))
                costs = self.load_into_used_pages(kind, stack, device_copies=is_direct)
                self.assertGreater(costs["loaded_tokens"], 0)
                self.assertEqual(costs["wrong_pages"] > 0, bool(hasty))

    def load_into_used_pages(self, kind: str, stack: contextlib.ExitStack, **weft) -> Counter[str]:
        node = Node(Path(stack.enter_context(tempfile.TemporaryDirectory())) / "node")
        stack.callback(node.stop)
        connector = node.engine(
            "twin", tails=True, require_salt=True, write_back=False, deadline=30.0, load_deadline=30.0, **weft
        )
        vllm = {"num_gpu_blocks_override": 60, "max_model_len": 400, "tensor_parallel_size": 2}
        twin = ClassesTwin(self.model, connector, kind, vllm)
        stack.callback(twin.engine.stop)
        halves = [twin.api.scheduler.connector, *(rank.connector.kv_connector for rank in twin.engine.workers)]
        await_that("all halves are attached", lambda: all(half.attached for half in halves))
        # Prompts without a salt are not saved, so nothing waits for their steps.
        for token, salt in [(0, "saved"), *((other, None) for other in range(1, 6)), (0, "saved")]:
            twin.engine.add([token] * 330, tokens=1, cache_salt=salt)
            twin.engine.finish()
        return twin.take_costs()

    def test_an_engine_with_weft_does_what_it_does_without(self):
        # Injected faults are logged as errors. The node tells whether there were others.
        logging.getLogger("vllm.weft").disabled = SEEDS > 1
        self.alone, self.with_weft = Counter(), Counter()
        self.dropped_copies = self.waiting_rounds = 0
        self.displaced = []
        for seed in (*range(FIRST_SEED, FIRST_SEED + SEEDS), *KEPT_SEEDS):
            with self.subTest(seed=seed), contextlib.ExitStack() as stack:
                self.compare(seed, stack)
            if seed % 50 == 49:
                print(f"{seed + 1 - FIRST_SEED} of {SEEDS} seeds", flush=True)
        print("With weft, and without:", {cost: (count, self.alone[cost]) for cost, count in self.with_weft.items()})
        print(f"{self.dropped_copies:.0f} blocks have left the node while the device had them")
        print(
            f"{len(self.displaced)} of {self.waiting_rounds} rounds with waiting saves exceed the bound",
            *self.displaced,
            sep="\n",
        )
        if SEEDS > 1:
            self.assertLessEqual(len(self.displaced), math.ceil(DISPLACED_SHARE * self.waiting_rounds))
            self.assertFalse(excesses(self.alone, self.with_weft))
            self.assertGreater(self.with_weft["loaded_tokens"], 0.02 * self.alone["computed_tokens"], "weft has hardly loaded")
            self.assertGreater(self.dropped_copies, 0, "nothing had to be written back")

    def compare(self, seed: int, stack: contextlib.ExitStack) -> None:
        scenario, kind, vllm, weft = draw(seed)
        node = Node(Path(stack.enter_context(tempfile.TemporaryDirectory())) / "node", "8MiB")
        stack.callback(node.stop)
        faults = stack.enter_context(Faults(node))
        connector = connector_config({"socket": str(node.socket), "endpoint": "twin", "model": "tiny"} | weft)
        twins = [ClassesTwin(self.model, transfer, kind, vllm) for transfer in (None, connector)]
        for twin in twins:
            stack.callback(twin.engine.stop)
        if seed % 2:
            faults.crowd(vllm["tensor_parallel_size"])
        count_node_tokens(twins[1], node, faults)
        alone = Player(twins[0]).play(scenario)
        with_weft = Player(twins[1], faults).play(scenario)
        self.alone += calm_costs(scenario, alone)
        self.with_weft += calm_costs(scenario, with_weft)
        if any(found.startswith("computed_tokens") for found in differences(scenario, alone, with_weft)):
            print(f"seed {seed}: comparing computed tokens with those of late arrivals", flush=True)
            allow_for_late_arrivals(twins[0], scenario, alone)
            if kind != "full":
                allow_for_skipped_tails(scenario, alone, with_weft)
        waiting = rounds_of_waiting_saves(scenario) if vllm["num_gpu_blocks_override"] < AMPLE_PAGES else []
        self.waiting_rounds += len(waiting)
        counted = tuple(f"computed_tokens in round {number}:" for number in waiting)
        found = list(differences(scenario, alone, with_weft))
        self.displaced += [f"seed {seed}: {one}" for one in found if one.startswith(counted)]
        if found := [one for one in found if not one.startswith(counted)]:
            self.fail("\n".join([f"{kind} {vllm} {weft}", *found[:8]]))

        self.dropped_copies += node.metric("weft_node_dropped_copies_total")
        if faults.has_raised:
            # A rank's fault reaches the scheduler with the next step.
            Player(twins[1]).play(Scenario(-1 - seed, rounds=1))
            await_that("operators learn of the fault", lambda: node.metric("weft_node_off_engines"))
        else:
            self.assertEqual(node.metric("weft_node_off_engines"), 0, node.log.read_text()[-1000:])
