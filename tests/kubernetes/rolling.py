#!/usr/bin/env python3
"""Tests operations on a running weft, on a real Kubernetes and under load: every role is restarted by a rollout, routers also under
answers that take minutes, the leader is killed, the number of members changes, a second cluster comes to the same hosts, everything is
upgraded to the next release, certificates are replaced, a host is drained, and one is removed for good. No request may fail. In the
end, weft is uninstalled and installed again.

    tests/kubernetes/rolling.py [--image IMAGE] [--next IMAGE]

Needs kubectl with a cluster of two hosts at least, such as that of run.py. The images need a debug build: only that can behave as the
next release (transport/src/release.rs), which --next does with PROTOCOL_OF_WEFT=3 in its environment.
"""

import json
import os
import pathlib
import signal
import sys
import time

import images
from release import NAMESPACE, SLOW_MODEL, Load, Release, arguments, metric, pods, rolled_out, second_release
from up import await_that, kubectl

# Fewest requests of a phase: fewer would prove nothing.
REQUESTS_MIN = 20
DAY = 86400
# Hosts with this label get a node daemon.
LABEL = "weft-tests"
VALUES = {
    "metadata": {"spread": "preferred", "resources": {"requests": {"cpu": "50m", "memory": "256Mi"}}},
    "node": {"hostMemory": "64MiB", "overhead": "192MiB", "cpu": "50m", "nodeSelector": {LABEL: "node"}},
    "router": {"indexMemory": "128MiB", "keyless": True, "resources": {"requests": {"cpu": "50m", "memory": "256Mi"}},
               "models": [{"name": "sim-8b", "volume": {"configMap": {"name": "sim-8b"}}}]},
    # Metrics are read through the API server, which is no pod.
    "networkPolicy": {"monitoring": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]},
}


def restart(what: str) -> None:
    kubectl("rollout", "restart", "-n", NAMESPACE, what)
    rolled_out(what)


def leader() -> str | None:
    return next((pod for pod in pods("metadata") if metric(pod, "weft_metadata_leader") == 1), None)


def kill_member(pod: str) -> None:
    """Kills a member's process without a warning, which no command of Kubernetes does: even a forced deletion sends SIGTERM first."""
    # A container's processes have the name of its pod in their environment.
    name = f"HOSTNAME={pod}".encode()
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            command, environment = ((process / file).read_bytes().split(b"\0") for file in ("cmdline", "environ"))
        except OSError:
            continue
        if b"metadata" in command and name in environment:
            os.kill(int(process.name), signal.SIGKILL)
            return
    print(f"{pod} does not run on this machine, so it is deleted instead of killed", flush=True)
    kubectl("delete", "pod", "-n", NAMESPACE, pod, "--grace-period=0", "--force")


def kill_leader() -> None:
    await_that("a member leads", leader)
    killed = leader()
    kill_member(killed)
    await_that("another member leads", lambda: leader() not in (None, killed))
    rolled_out("statefulset/weft-metadata")


def scale_members(release: Release, members: int) -> None:
    """Changes the number of members as an operator does, by one value."""
    release.values["metadata"]["members"] = members
    others = pods("node"), pods("router")
    release.helm("upgrade")
    if others != (pods("node"), pods("router")):
        raise RuntimeError("a change of members has restarted node daemons or routers")
    known = metric(leader() or pods("metadata")[0], "weft_metadata_voters")
    if known != members:
        raise RuntimeError(f"the group has {known:.0f} voters instead of {members}")


def replace_certificates() -> None:
    """Issues a new certificate for each process in its renewing sidecar, and waits until the process uses it."""
    for role in ("metadata", "node", "router"):
        for pod in pods(role):
            inside = ["exec", "-n", NAMESPACE, pod, "-c", "renew-certificates", "--", "weft", "certs"]
            shown = json.loads(kubectl("get", "pod", "-n", NAMESPACE, pod, "-o", "json"))
            name = {"metadata": pod.rpartition("-")[2], "node": shown["spec"]["nodeName"], "router": pod}[role]
            kubectl(*inside, "issue", "--dir=/ca", "--out=/identity", f"--role={role}", f"--name={name}", "--valid=20d")
            left = lambda pod=pod: metric(pod, "weft_transport_certificate_end_timestamp_seconds") - time.time()
            await_that(f"{pod} takes it up", lambda: left() < 21 * DAY)


def drain_host(host: str) -> None:
    """Drains a host of weft's pods. It may have others, which are left alone."""
    try:
        kubectl("drain", host, "--ignore-daemonsets", "--delete-emptydir-data", "--pod-selector=app.kubernetes.io/part-of=weft", "--timeout=5m")
    finally:
        kubectl("uncordon", host)
    for what in ("statefulset/weft-metadata", "deployment/weft-router"):
        rolled_out(what)


def restart_routers_under_long_answers(release: Release, drain_seconds: int) -> None:
    """Replaces all routers while they relay answers that take 90 s. Those that outlast `drain_seconds` have to end with an error that
    says why, and the others have to be complete."""
    release.values["router"]["drainSeconds"] = drain_seconds
    release.helm("upgrade")
    answers = Load.of_long_answers(release.image, seconds=90, every=5, span=60)
    sample = f'weft_router_in_flight_requests{{model="{SLOW_MODEL}"}}'
    await_that("six answers are generated", lambda: sum(metric(pod, sample) for pod in pods("router")) >= 6)
    restart("deployment/weft-router")
    answers.thread.join(300)
    cut = answers.failed
    unexpected = [failure for failure in cut if "shutting down" not in failure]
    print(f"  {len(answers.lines)} answers of 90 s, {len(cut)} of them cut off by routers with drainSeconds={drain_seconds}", flush=True)
    if unexpected or len(answers.lines) != 12 or bool(cut) == (drain_seconds > 90):
        raise RuntimeError("\n".join(["long answers did not end as expected", *cut]))
    answers.stop()


def leave(host: str) -> None:
    before = len(pods("node"))
    kubectl("label", "node", host, f"{LABEL}-")
    await_that("its node daemon is gone", lambda: len(pods("node")) == before - 1)
    # Engines are kept for a node that may come back.
    remove = ["weft", "metadata", "node", "remove", host, "--yes"]
    await_that("its engines are removed", lambda: kubectl("exec", "-n", NAMESPACE, pods("metadata")[0], "--", *remove))


class Scenario:
    """Runs phases under load. A failed request fails its phase."""

    def __init__(self, load: Load):
        self.load = load

    def phase(self, name: str, run_it) -> None:
        before, failed, began = len(self.load.lines), len(self.load.failed), time.monotonic()
        run_it()
        await_that("enough requests", lambda: len(self.load.lines) - before >= REQUESTS_MIN or len(self.load.failed) > failed)
        wrong = self.load.failed[failed:]
        print(f"{name}: {len(self.load.lines) - before} requests in {time.monotonic() - began:.0f} s, {len(wrong)} failed", flush=True)
        if wrong:
            raise RuntimeError("\n".join([f"{name}: requests failed", *wrong[:10]]))


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--next", default=images.NEXT, help="the same image, as the next release")
    args = parser.parse_args()
    hosts = kubectl("get", "nodes", "-o", "name").replace("node/", "").split()
    kubectl("label", "nodes", "--overwrite", *hosts, f"{LABEL}=node")
    try:
        with Release(args.image, VALUES) as release:
            release.start_engines()
            release.start_slow_engines()
            scenario = Scenario(Load.generated(args.image, requests=8000, span=2400))
            scenario.phase("quiet", lambda: None)
            scenario.phase("helm test", lambda: release.test())
            scenario.phase("every member restarted", lambda: restart("statefulset/weft-metadata"))
            scenario.phase("the leader killed", kill_leader)
            scenario.phase("from 3 members to 5", lambda: scale_members(release, 5))
            scenario.phase("from 5 members to 3", lambda: scale_members(release, 3))
            scenario.phase("a second cluster on the same hosts", lambda: second_release(release))
            scenario.phase("every node daemon restarted", lambda: restart("daemonset/weft-node"))
            scenario.phase("every router restarted", lambda: restart("deployment/weft-router"))
            scenario.phase("the same under long answers", lambda: restart_routers_under_long_answers(release, 120))
            scenario.phase("the same with little time to end", lambda: restart_routers_under_long_answers(release, 15))
            scenario.phase("upgraded to the next release", lambda: release.helm("upgrade", args.next))
            scenario.phase("certificates replaced", replace_certificates)
            scenario.phase("a host drained", lambda: drain_host(hosts[0]))
            scenario.phase("a host taken out for good", lambda: leave(hosts[-1]))
            print(f"{len(scenario.load.lines)} requests, none failed", flush=True)
            scenario.load.stop()
            release.install_again()
            await_that("`helm test` finds nothing broken", lambda: release.test() is None)
            print("removed, and installed again")
    except (RuntimeError, OSError) as error:
        sys.exit(f"rolling.py: {error}")
    finally:
        kubectl("label", "nodes", *hosts, f"{LABEL}-")


if __name__ == "__main__":
    main()
