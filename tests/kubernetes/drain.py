#!/usr/bin/env python3
"""Measures how many cached tokens a rolling restart of all node daemons costs, with and without handing blocks over. The same workload is
replayed three times, each time with a new weft: without a restart; with every node daemon restarted in turn half-way; and the same with
`node.drainSeconds=0`. Only requests after the restart count.

    tests/kubernetes/drain.py [--image IMAGE] [--seed 1]

Needs kubectl with a cluster of two hosts at least, such as that of run.py. The test fails if the hit rate falls below 80 % of that without
restarts, or if the nodes hand over less than half of the blocks that only they had. The hit rates depend on how busy the machine is, and
are printed.
"""

import argparse
import re
import subprocess
import sys
import time

from release import NAMESPACE, Load, Release, arguments, metric, pods
from rolling import VALUES
from up import await_that, kubectl

REQUESTS, SPAN = 500, 60
# Least hit rate, as a share of that without restarts.
KEPT_MIN = 0.8
# Least share of the blocks that only the stopped nodes had that must be handed over.
HANDED_OVER_MIN = 0.5


def hit_rate(args: argparse.Namespace, restarted: bool, drain_seconds: int = 10) -> tuple[float, float]:
    """Returns the share of prompt tokens in the second half that came from a cache, and the share of blocks without another copy
    that the stopped nodes handed over."""
    last_copies = handed_over = 0
    node = VALUES["node"] | {"nodeSelector": None, "drainSeconds": drain_seconds}
    # Use no volumes, since a cluster may have few.
    metadata = VALUES["metadata"] | {"members": 1, "persistence": {"enabled": False}}
    with Release(args.image, VALUES | {"node": node, "metadata": metadata}) as release:
        release.start_engines()
        load = Load.generated(args.image, REQUESTS, SPAN, args.seed)
        await_that("the first request ends", lambda: load.lines)
        half = min(line["due_unix_s"] for line in load.lines) + SPAN / 2
        time.sleep(max(0.0, half - time.time()))
        for pod in pods("node") if restarted else []:
            copies, taken = restart(pod)
            last_copies, handed_over = last_copies + copies, handed_over + taken
        load.thread.join(300)
    if load.failed or len(load.lines) != REQUESTS:
        raise RuntimeError(f"{len(load.failed)} of {len(load.lines)} requests failed: {load.failed[:3]}")
    after = [line for line in load.lines if line["due_unix_s"] >= half]
    hits = sum(line["cached_tokens"] for line in after) / sum(line["prompt_tokens"] for line in after)
    return hits, handed_over / max(1, last_copies)


def restart(pod: str) -> tuple[int, int]:
    """Replaces a pod. Returns how many blocks only it had, and how many of those it handed over."""
    others = set(pods("node")) - {pod}
    with subprocess.Popen(["kubectl", "logs", "-n", NAMESPACE, "-f", pod], stdout=subprocess.PIPE, text=True) as log:
        # Wait for the first line: the last ones would be lost if the pod ended before the log is followed.
        log.stdout.readline()
        kubectl("delete", "pod", "-n", NAMESPACE, pod)
        found = re.search(r"last_copies=(\d+) handed_over=(\d+)", log.communicate()[0])
    await_that("there is another", lambda: set(pods("node")) - others)
    again, = set(pods("node")) - others
    # A DaemonSet allows 5 s for that (minReadySeconds). Without an engine, the node would accept no blocks from the
    # next one.
    await_that("its engine attaches again", lambda: metric(again, "weft_node_attached_engines"))
    return int(found[1]), int(found[2])


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    try:
        quiet, _ = hit_rate(args, restarted=False)
        print(f"quiet                           {quiet:6.1%} of prompt tokens not computed", flush=True)
        drained, kept = hit_rate(args, restarted=True)
        print(f"every node restarted            {drained:6.1%}, {drained / quiet:.0%} of that; {kept:.0%} of last copies handed over", flush=True)
        dropped, _ = hit_rate(args, restarted=True, drain_seconds=0)
        print(f"the same without handing over   {dropped:6.1%}, {dropped / quiet:.0%} of that", flush=True)
    except (RuntimeError, OSError) as error:
        sys.exit(f"drain.py: {error}")
    if drained < KEPT_MIN * quiet:
        sys.exit(f"drain.py: expected at least {KEPT_MIN:.0%} of the quiet run's hit rate after a rolling restart")
    if kept < HANDED_OVER_MIN:
        sys.exit(f"drain.py: expected at least {HANDED_OVER_MIN:.0%} of the blocks that only one node had to be handed over")


if __name__ == "__main__":
    main()
