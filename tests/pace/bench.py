"""Turns a minute and TTFT of agents on simulated GPUs: by default, with write-backs always and never, and without weft."""

import argparse
import contextlib
import itertools
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import NamedTuple
from unittest import mock

import agents

# isort: split
from weft_kv import attachment

from hosts import HOSTS
from workload import LOGS

ARMS = {"defaults": {}, "always": {}, "never": {"write_back": False}, "no weft": None}
GOAL = 0.95
LINK_ARMS = {"defaults": {}, "links": {}}
LINK_GOAL = 0.9


class Cell(NamedTuple):
    host: str
    memory: float
    logs: str


@contextlib.contextmanager
def always_writing_back():
    """The engine backs every block. It claims so large a device that the node never learns which blocks are cold."""
    client = attachment.Client
    with (
        mock.patch("weft_kv.save_budget.SaveBudget.allows", lambda *_, **__: True),
        mock.patch.object(attachment, "Client", lambda *args, **more: client(*args, **more | {"device_blocks": 1 << 28})),
    ):
        yield


def measure(cell: Cell, arm: str, *, turns: int, seed: int) -> agents.Result:
    host = HOSTS[cell.host].at_link_speed() if arm == "links" else HOSTS[cell.host]
    with always_writing_back() if arm == "always" else contextlib.nullcontext():
        return agents.run(host, cell.memory, cell.logs, (ARMS | LINK_ARMS)[arm], turns=turns, seed=seed)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make pace ARGS=", description=__doc__)
    parser.add_argument("--hosts", nargs="+", choices=HOSTS, default=list(HOSTS))
    parser.add_argument("--memory", nargs="+", type=float, choices=[1, 2.5, 8], default=[1, 2.5, 8], help="times the device")
    parser.add_argument("--logs", nargs="+", choices=LOGS, default=list(LOGS), help="see docs/pace.md")
    parser.add_argument("--turns", type=int, default=300, help="that are measured in each run (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--links", action="store_true", help="compare the defaults with copies at the speed of the links instead")
    args = parser.parse_args()
    arms, goal = (LINK_ARMS, LINK_GOAL) if args.links else (ARMS, GOAL)
    if args.turns < 1 or args.seed < 0:
        parser.error("--turns has to be at least 1, and --seed at least 0")
    cells = list(itertools.starmap(Cell, itertools.product(args.hosts, args.memory, args.logs)))
    print(f"Simulated turns a minute (median TTFT), in {len(cells)} rows of about a minute of CPU each:\n")
    print("| host | memory | logs |", " | ".join(arms), "| defaults to the best other |")
    print("|---|--:|---|" + "--:|" * (len(arms) + 1), flush=True)
    missed = 0
    with ProcessPoolExecutor(min(8, multiprocessing.cpu_count()), multiprocessing.get_context("spawn")) as pool:
        runs = zip(*itertools.product(cells, arms), strict=True)
        results = pool.map(partial(measure, turns=args.turns, seed=args.seed), *runs)
        for cell in cells:
            row = list(itertools.islice(results, len(arms)))
            ratio = row[0].turns_per_minute / max(one.turns_per_minute for one in row[1:])
            missed += ratio < goal
            figures = " | ".join(f"{one.turns_per_minute:.0f} ({one.ttft:.1f} s)" for one in row)
            print(f"| {cell.host} | {cell.memory:g} | {cell.logs} | {figures} | {ratio:.2f} |", flush=True)
    if missed:
        sys.exit(f"\nmissed goals: {goal} times the best other, in {missed} of {len(cells)} rows")


if __name__ == "__main__":
    main()
