"""Checks `weft report` against real vLLM engines: their counters, a run without nodes, and runs with other sizes of memory."""

import argparse
import contextlib
import itertools
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from harness.ports import page
from harness.process import Process

import applications
import testbed as testbeds
from cluster import Cluster
from engine import PAGE_TOKENS, Engine
from script import run_script, step
from testbed import HOSTS, Testbed

DEVICE_TOKENS = 8192
MEMORY_TOKENS = 16384
SOURCES = {
    "local_cache_hit": ["device"],
    "external_kv_transfer": ["memory", "drive", "peer", "bucket"],
    "local_compute": ["computed"],
}
"""The report's sources for each of vLLM's."""
SUMS_WITHIN = 0.01
SAVED_WITHIN = 0.05
CURVE_WITHIN = 0.03
SIZES = (1, 0.5, 2, 0)
"""Multiples of the memory; 0: a router alone."""

Check = tuple[bool, str]
"""Whether a claim holds, and its figures."""


@dataclass(frozen=True)
class Run:
    """The workload with one size of memory."""

    counted: Counter[str]
    """The engines' own counts."""
    report: dict[str, Any]

    @property
    def hit_rate(self) -> float:
        """Share of the prompts' tokens that the engines did not compute."""
        return 1 - self.counted["local_compute"] / self.counted.total()

    def predicted_hit_rate(self, times: float) -> float:
        """Return what the report says of so many times the memory."""
        points = self.report["curves"][0]["memory"]
        present = next(point["bytes"] for point in points if point["is_present"])
        return float(next(point["hit_rate"] for point in points if point["bytes"] == times * present))


def start(testbed: Testbed, engines: list[Engine], times: float, logs: Path) -> Process:
    """Start weft with so many times the memory; for 0, a router alone."""
    if times:
        return Cluster(testbed, logs, int(times * MEMORY_TOKENS) * testbed.token_bytes)
    ports = [f"--set=http={testbed.subnet}.31:8080", f"--set=admin={testbed.subnet}.31:7421"]
    return Process([testbed.weft, "router", *ports, *(f"--engine={one.url}" for one in engines)], logs / "router.log")


def measure(testbed: Testbed, engines: list[Engine], times: float, number: int, turns: Iterator[applications.Turn]) -> Run:
    """Send the workload in the round with this number. A salt hides what the engines have of earlier runs."""

    def counts() -> Counter[str]:
        return sum((engine.prompt_tokens() for engine in engines), Counter())

    def has_engines() -> bool:
        endpoints = json.loads(page(f"http://{router}:7421/console/state"))["endpoints"]
        return [one["state"] for one in endpoints] == ["healthy"] * len(engines)

    step(f"round {number}: sending the workload " + (f"with {times} times the memory" if times else "to a router alone"))
    run = f"round-{number}-memory-{times}"
    router = f"{testbed.subnet}.31"
    weft = start(testbed, engines, times, testbed.state / run)
    try:
        weft.wait_until(has_engines)
        before = counts()
        applications.send(f"http://{router}:8080", testbed.model, run, turns)
        command = [str(testbed.weft), "report", f"--router={router}:7421"]
        for name, options in (("report.txt", []), ("report.json", ["--json"])):
            weft.log.with_name(name).write_bytes(subprocess.check_output([*command, *options]))
        return Run(counts() - before, json.loads(weft.log.with_name("report.json").read_text()))
    finally:
        weft.stop()


def check_counts(name: str, run: Run) -> Iterator[Check]:
    """Compare what one report has counted with what happened."""
    parts = {part["name"]: part["tokens"] for part in run.report["total"]["sources"]}
    for source, names in SOURCES.items():
        said, real = sum(parts[name] for name in names), run.counted[source]
        yield abs(said - real) <= SUMS_WITHIN * real, f"{name}, {source}: {said} tokens, by the engines {real}"
    breaks = sorted((row["application"], (row["change"], row["messages"][0])) for row in run.report["breaks"])
    yield breaks == sorted(applications.BREAKS.items()), f"{name}, changed prefixes: {breaks}"


def check_savings(runs: dict[float, list[Run]]) -> Check:
    """Compare the saved tokens with the runs without nodes, over all sizes: equal runs differ by more than the bound."""
    alone = [run.counted["local_compute"] for run in runs[0]]
    said = real = 0.0
    sizes = ""
    for times in sorted(runs.keys() - {0}):
        claimed = fmean(run.report["total"]["saved"]["tokens"] for run in runs[times])
        savings = [without - run.counted["local_compute"] for without, run in zip(alone, runs[times], strict=True)]
        said += claimed
        real += fmean(savings)
        sizes += f"\n         memory x {times}: {claimed:.0f} and {fmean(savings):.0f}, in single rounds {savings}"
    text = f"saved: {said:.0f} tokens, beside no nodes {real:.0f}: {said / real - 1:+.1%}{sizes}"
    return abs(said - real) <= SAVED_WITHIN * real, text


def check_curve(runs: dict[float, list[Run]]) -> Iterator[Check]:
    """Compare the hits that were predicted for other sizes with the runs that had them."""
    for times in (0.5, 2):
        said = fmean(run.predicted_hit_rate(times) for run in runs[1])
        real = fmean(run.hit_rate for run in runs[times])
        yield abs(said - real) <= CURVE_WITHIN, f"hits with memory x {times}: {real:.1%}, predicted {said:.1%}"


def checks(runs: dict[float, list[Run]]) -> Iterator[Check]:
    """Compare each claim of the reports with what happened."""
    for times, rounds in runs.items():
        for number, run in enumerate(rounds, 1):
            yield from check_counts(f"memory x {times}, round {number}", run)
    yield check_savings(runs)
    yield from check_curve(runs)


def main() -> None:
    """Read the arguments, and run."""
    parser = argparse.ArgumentParser(prog="make report ARGS=", description=__doc__)
    testbeds.add_arguments(parser, "target/report", testbeds.TINY)
    parser.add_argument("--requests", type=int, default=1500, help="in each run (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="of four runs, whose means are compared (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=0, help="of their order (default: %(default)s)")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds has to be at least 1")
    testbed = testbeds.prepare(args)
    options = ["--max-model-len=2048", f"--num-gpu-blocks-override={DEVICE_TOKENS // PAGE_TOKENS + 1}"]
    options.append(f"--chat-template={applications.TEMPLATE}")
    with contextlib.ExitStack() as stack:
        step(f"starting 2 engines of vLLM (logs and reports: {testbed.state})")
        cluster = Cluster(testbed, testbed.state, MEMORY_TOKENS * testbed.token_bytes)
        stack.callback(cluster.stop)
        engines = [Engine(testbed, host, testbed.state, cluster.connector(host), options) for host in HOSTS]
        for engine in engines:
            stack.callback(engine.stop)
            engine.wait_until_ready()
        cluster.stop()
        runs: dict[float, list[Run]] = {times: [] for times in SIZES}
        for number, times in itertools.product(range(1, args.rounds + 1), SIZES):
            runs[times].append(measure(testbed, engines, times, number, applications.turns(args.requests, args.seed)))
    results = list(checks(runs))
    for holds, text in results:
        print("ok    " if holds else "WRONG ", text)
    sys.exit(not all(holds for holds, _ in results))


if __name__ == "__main__":
    run_script(main)
