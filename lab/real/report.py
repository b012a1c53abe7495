"""Checks `weft report` against real vLLM engines: their counters, a run without nodes, and runs with other sizes of memory."""

import argparse
import contextlib
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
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


def start(testbed: Testbed, engines: list[Engine], times: float) -> Process:
    """Start weft with so many times the memory; for 0, a router alone."""
    logs = testbed.state / f"memory-{times}"
    if times:
        return Cluster(testbed, logs, int(times * MEMORY_TOKENS) * testbed.token_bytes)
    ports = [f"--set=http={testbed.subnet}.31:8080", f"--set=admin={testbed.subnet}.31:7421"]
    return Process([testbed.weft, "router", *ports, *(f"--engine={one.url}" for one in engines)], logs / "router.log")


def measure(testbed: Testbed, engines: list[Engine], times: float, turns: Iterator[applications.Turn]) -> Run:
    """Send the workload. A salt hides what the engines have of earlier runs."""

    def counts() -> Counter[str]:
        return sum((engine.prompt_tokens() for engine in engines), Counter())

    def has_engines() -> bool:
        endpoints = json.loads(page(f"http://{router}:7421/console/state"))["endpoints"]
        return [one["state"] for one in endpoints] == ["healthy"] * len(engines)

    step(f"sending the workload with {times} times the memory" if times else "sending the workload to a router alone")
    router = f"{testbed.subnet}.31"
    weft = start(testbed, engines, times)
    try:
        weft.wait_until(has_engines)
        before = counts()
        applications.send(f"http://{router}:8080", testbed.model, f"run-{times}", turns)
        command = [str(testbed.weft), "report", f"--router={router}:7421"]
        for name, options in (("report.txt", []), ("report.json", ["--json"])):
            weft.log.with_name(name).write_bytes(subprocess.check_output([*command, *options]))
        return Run(counts() - before, json.loads(weft.log.with_name("report.json").read_text()))
    finally:
        weft.stop()


def checks(runs: dict[float, Run]) -> Iterator[tuple[bool, str]]:
    """Compare each claim of the report with what happened."""
    for times, run in runs.items():
        parts = {part["name"]: part["tokens"] for part in run.report["total"]["sources"]}
        for source, names in SOURCES.items():
            said, real = sum(parts[name] for name in names), run.counted[source]
            yield abs(said - real) <= SUMS_WITHIN * real, f"memory x {times}, {source}: {said} tokens, by the engines {real}"
        if times:
            said, real = run.report["total"]["saved"]["tokens"], runs[0].counted["local_compute"] - run.counted["local_compute"]
            yield abs(said - real) <= SAVED_WITHIN * real, f"memory x {times}, saved: {said} tokens, beside no nodes {real}"
        breaks = sorted((row["application"], (row["change"], row["messages"][0])) for row in run.report["breaks"])
        yield breaks == sorted(applications.BREAKS.items()), f"memory x {times}, changed prefixes: {breaks}"
    points = runs[1].report["curves"][0]["memory"]
    present = next(point["bytes"] for point in points if point["is_present"])
    for times in (0.5, 2):
        said = next(point["hit_rate"] for point in points if point["bytes"] == times * present)
        text = f"hits with memory x {times}: {runs[times].hit_rate:.1%}, predicted {said:.1%} at {runs[1].hit_rate:.1%}"
        yield abs(said - runs[times].hit_rate) <= CURVE_WITHIN, text


def main() -> None:
    """Read the arguments, and run."""
    parser = argparse.ArgumentParser(prog="make report ARGS=", description=__doc__)
    testbeds.add_arguments(parser, "target/report", testbeds.TINY)
    parser.add_argument("--requests", type=int, default=1500, help="in each of the four runs (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=0, help="of their order (default: %(default)s)")
    args = parser.parse_args()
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
        runs = {times: measure(testbed, engines, times, applications.turns(args.requests, args.seed)) for times in (1, 0.5, 2, 0)}
    results = list(checks(runs))
    for holds, text in results:
        print("ok    " if holds else "WRONG ", text)
    sys.exit(not all(holds for holds, _ in results))


if __name__ == "__main__":
    run_script(main)
