#!/usr/bin/env python3
"""Replaces each process of a running cluster with one of another release, one after the other and under load, and back again. No request
may fail, nothing that is stored may be lost, and no configuration file changes.

    tests/upgrade/rolling.py --weft target/debug/weft [--released PATH]
"""

import argparse
import json
import pathlib
import shutil
import signal
import sys
import tempfile
import time

from cleared import Cleared
from cluster import Cluster, Ended, Failed, await_that
from load import Load
from releases import RELEASES, built
from stored import Stored

MEMBERS, NODES, ROUTERS = (["metadata-1", "metadata-2", "metadata-3"], ["node-1", "node-2"], ["router-1", "router-2"])
# Engines with the nodes beside them, and their releases: each node serves both.
ENGINES = {"engine-1": ("node-1", "old"), "engine-2": ("node-2", "new"), "engine-3": ("node-1", "new"), "engine-4": ("node-2", "old")}
# Engines for chats, and those with which the test loads what is stored.
CHATS = {"node-1": "engine-1", "node-2": "engine-2"}
PROBES = {"node-1": "engine-3", "node-2": "engine-4"}
# Fewest requests while a process is replaced: fewer would prove nothing.
REQUESTS_MIN = 20
# Each pass replaces all processes. Members come first, and nodes and routers may follow in any order (docs/upgrades.md). While the last
# router of a pass is replaced, no member runs: it starts with what the other release has saved.
PASSES = [
    ("upgrade", "new", [*MEMBERS, *NODES, *ROUTERS]),
    ("downgrade", "old", [*MEMBERS, *NODES, *ROUTERS]),
    ("upgrade", "new", [*MEMBERS, "router-2", "node-2", "router-1", "node-1"]),
    ("downgrade", "old", [*ROUTERS, *NODES, *MEMBERS]),
]


class Rolling:
    """A cluster of two releases."""

    def __init__(self, cluster: Cluster, binaries: dict[str, str], repeats_clears: bool):
        self.cluster, self.binaries, self.stored = cluster, binaries, Stored(cluster)
        self.step = "start with the old release"
        self.releases = dict.fromkeys([*MEMBERS, *NODES, *ROUTERS], "old")
        self.tries = 0
        self.repeats_clears = repeats_clears

    def prepare(self) -> None:
        """Starts everything with the old release, and stores something of each kind."""
        cluster, old = self.cluster, self.binaries["old"]
        cluster.identities(old)
        cluster.configure()
        for engine, (node, _) in ENGINES.items():
            if engine in CHATS.values():
                cluster.add_engine(engine, node, "sim-8b", device_tokens=8000, tokens_per_s=4000)
            else:
                cluster.add_probe(engine, node)
        cluster.start(old, *MEMBERS)
        self.stored.add_tenants(old)
        cluster.start(old, *NODES)
        for engine, (_, release) in ENGINES.items():
            cluster.start(self.binaries[release], engine)
        cluster.start(old, *ROUTERS)
        self.stored.add_pins(old)
        self.stored.add_values()
        self.stored.add_blocks(old, CHATS, prompts=6)
        cleared = Cleared(self.stored, old, "node-1", PROBES["node-1"])
        cleared.clear()
        cleared.check()
        self.stored.check_blocks(PROBES)
        self.stored.describe(old)

    def replace(self, load: Load, name: str, release: str, others: list[str]) -> None:
        """Replaces a process, and checks everything. The `others` are stopped before, and started again after it."""
        cleared = Cleared(self.stored, self.binaries[release], name, PROBES[name]) if name in NODES and self.repeats_clears else None
        began = time.monotonic()
        self.cluster.stop(*others, name)
        if cleared:
            cleared.clear()
        self.releases[name] = release
        self.cluster.start(self.binaries[release], name)
        for other in others:
            self.cluster.launch(self.binaries[self.releases[other]], other)
        self.cluster.await_ready(*others)
        took = time.monotonic() - began
        if cleared:
            cleared.check()
        if name in MEMBERS:
            self.lead_in_turns(release)
        self.same_directory()
        # Operators' commands of both releases have to work with a cluster of both.
        for binary in self.binaries.values():
            self.stored.check_group(binary)
        self.stored.check_keys()
        self.stored.check_values()
        tiers = self.stored.check_blocks(PROBES)
        self.exchange("node-1", "node-2", self.binaries["old"])
        self.exchange("node-2", "node-1", self.binaries["new"])
        await_that("chats go on", lambda: load.requests >= REQUESTS_MIN or load.failed)
        counts = load.since()
        found = ", ".join(f"{count} {tier}" for tier, count in tiers.items() if count)
        self.say(name, f"{took:.1f}", counts["requests"], f"{counts['slowest']:.1f}", f"{counts['cached']} %", found)

    def say(self, *columns: object) -> None:
        """Prints a line of the table."""
        widths = [12, 8, 9, 9, 8, 0]
        print(f"{self.step:<24}" + "".join(f"{column:<{width}}" for column, width in zip(columns, widths, strict=True)), flush=True)

    def lead_in_turns(self, release: str) -> None:
        """Has each member lead, and change something."""
        for number, member in enumerate(MEMBERS, 1):
            if self.leader() != member:
                # On a busy machine, a member may not be up to date yet.
                transfer = ["metadata", "transfer-leader", str(number)]
                await_that(f"{member} leads", lambda transfer=transfer: self.cluster.run(self.binaries[release], *transfer))
            self.stored.change(self.binaries[release])

    def same_directory(self) -> None:
        """Compares what members have at the same position of the log."""

        def same() -> bool:
            states = [json.loads(self.cluster.get(member, "/state").text) for member in MEMBERS]
            if len({state["applied"] for state in states}) > 1:
                raise Failed(f"members have applied {[state['applied'] for state in states]} entries")
            what = ["blocks", "by_holder", "endpoints", "leased_blocks", "leases", "members", "nodes", "tenants"]
            first, *others = [{name: state[name] for name in what} for state in states]
            if any(other != first for other in others):
                raise Failed(f"members have different directories: {first}, {others}")
            return True

        await_that("members agree", same)

    def exchange(self, here: str, there: str, weft: str) -> None:
        """Stores a prompt at one node, and loads it through another. A node may give up on a slow one: then the next prompt counts."""

        def fetched() -> bool:
            self.tries += 1
            prompt = f"exchange {self.tries}"
            self.stored.put(weft, CHATS[here], here, prompt)
            found = self.stored.ask(PROBES[there], prompt)
            if not found["peer"]:
                raise Failed(f"{PROBES[there]} had the prompt's tokens from {found}")
            return True

        await_that(f"{there} fetches blocks from {here}", fetched)

    def leader(self) -> str | None:
        return next((name for name in MEMBERS if self.cluster.metric(name, "weft_metadata_leader") == 1), None)

    def next_of(self, names: list[str]) -> str:
        """The next process to replace. The member that leads is the last of its group."""
        if names[0] == self.leader() and len(names) > 1 and names[1] in MEMBERS:
            return names[1]
        return names[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", choices=RELEASES, default=RELEASES[-1], help="the old release; by default, the last one")
    parser.add_argument("--released", type=pathlib.Path, help="its binary; by default, it is built")
    parser.add_argument("--weft", required=True, help="binary of the new release")
    parser.add_argument("--subnet", default="127.0.80", help="first three octets of the processes' addresses")
    args = parser.parse_args()
    binaries = {"old": str((args.released or built(args.release)).resolve()), "new": str(pathlib.Path(args.weft).resolve())}
    folder = pathlib.Path(tempfile.mkdtemp(prefix="weft-upgrade-"))
    cluster = Cluster(folder, args.subnet, members=len(MEMBERS), nodes=len(NODES), routers=len(ROUTERS))
    # Nodes of earlier releases keep their blocks if they are down during a clear.
    rolling = Rolling(cluster, binaries, repeats_clears=RELEASES.index(args.release) >= RELEASES.index("03f06e94"))
    # The processes have to end with this one.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("rolling.py: stopped"))
    at, began = None, time.monotonic()
    try:
        rolling.prepare()
        rolling.step = ""
        rolling.say("replaced", "seconds", "requests", "slowest", "cached", "blocks loaded again, by tier")
        with Load(rolling.cluster, rolling.stored.known["keys"]) as load:
            for what, release, names in PASSES:
                left = list(names)
                while left:
                    at = rolling.next_of(left)
                    left.remove(at)
                    rolling.step = f"{what} to the {release}"
                    is_last_router = at in ROUTERS and not set(ROUTERS) & set(left)
                    rolling.replace(load, at, release, others=MEMBERS if is_last_router else [])
        load.since()
    except (Failed, Ended) as error:
        log = f"\nLog of {at}: {rolling.cluster.log(at)}" if at else ""
        sys.exit(f"rolling.py: {rolling.step}{f', {at}' if at else ''}: {error}{log}\nAll logs, which stay: {folder}/logs")
    finally:
        rolling.cluster.kill()
    shutil.rmtree(folder)
    print(f"no request failed, and nothing was lost, in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
