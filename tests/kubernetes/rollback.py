#!/usr/bin/env python3
"""Tests rollbacks that change the number of metadata members, on a real Kubernetes and under load. No request may fail, and
after each the group has to accept a change.

    tests/kubernetes/rollback.py [--image IMAGE]

Needs kubectl with a cluster, such as that of run.py.
"""

import itertools
import json
import sys

from release import NAMESPACE, Load, Release, arguments, metric, pods, rolled_out
from rolling import LABEL, VALUES, Scenario, leader, scale_members
from up import await_that, kubectl

TENANTS = (f"tenant-{number}" for number in itertools.count())


def await_group(members: int) -> None:
    """Waits until only so many members run, all of them vote, and they accept a change."""
    await_that(f"{members} members run", lambda: len(pods("metadata")) == members)
    await_that("all of them vote", lambda: (pod := leader()) and metric(pod, "weft_metadata_voters") == members)
    add = ["exec", "-n", NAMESPACE, "weft-metadata-1", "--", "weft", "tenant", "add"]
    await_that("the group accepts a change", lambda: kubectl(*add, next(TENANTS)) is not None)


def lose_first_member() -> None:
    """Keeps member 1 from running. The node daemons have to find the others, which their configuration did not name."""
    hosts = kubectl("get", "nodes", "-o", "name").split()
    weft = ["exec", "-n", NAMESPACE, "weft-metadata-2", "--", "weft"]
    kubectl("cordon", *hosts)
    try:
        kubectl("delete", "pod", "-n", NAMESPACE, "weft-metadata-1")
        # A node only clears once it has followed the group up to this command.
        await_that(
            "all daemons follow",
            lambda: len(json.loads(kubectl(*weft, "clear", "--all", "--yes", "--json"))["nodes"]) == len(hosts),
        )
        await_that("all daemons report", lambda: len(json.loads(kubectl(*weft, "status", "--json"))["nodes"]) == len(hosts))
    finally:
        kubectl("uncordon", *hosts)
    rolled_out("statefulset/weft-metadata")


def roll_back(release: Release, members: int) -> None:
    release.roll_back()
    release.values["metadata"]["members"] = members
    await_group(members)


def fail_to_grow(release: Release) -> None:
    """Goes to three members in an upgrade that fails, since a router fits on no host. Helm rolls it back by itself."""
    before = release.values
    router = before["router"] | {"nodeSelector": {LABEL: "nowhere"}}
    release.values = before | {"metadata": before["metadata"] | {"members": 3}, "router": router}
    try:
        release.helm("upgrade", None, "--rollback-on-failure", "--timeout=2m")
    except RuntimeError as error:
        if "has been rolled back" not in str(error):
            raise
    else:
        raise RuntimeError("the upgrade has not failed")
    release.values = before
    await_group(1)


def main() -> None:
    args = arguments(__doc__).parse_args()
    hosts = kubectl("get", "nodes", "-o", "name").replace("node/", "").split()
    kubectl("label", "nodes", "--overwrite", *hosts, f"{LABEL}=node")
    try:
        with Release(args.image, VALUES | {"metadata": VALUES["metadata"] | {"members": 1}}) as release:
            release.start_engines()
            scenario = Scenario(Load.generated(args.image, requests=4000, span=1200))
            scenario.phase("from 1 member to 3", lambda: scale_members(release, 3))
            scenario.phase("without the member that the daemons started with", lose_first_member)
            scenario.phase("rolled back to 1", lambda: roll_back(release, 1))
            scenario.phase("rolled back to 3", lambda: roll_back(release, 3))
            scenario.phase("from 3 members to 1", lambda: scale_members(release, 1))
            scenario.phase("a failed upgrade to 3, rolled back", lambda: fail_to_grow(release))
            print(f"{len(scenario.load.lines)} requests, none failed", flush=True)
    except (RuntimeError, OSError) as error:
        sys.exit(f"rollback.py: {error}")
    finally:
        kubectl("label", "nodes", *hosts, f"{LABEL}-")


if __name__ == "__main__":
    main()
