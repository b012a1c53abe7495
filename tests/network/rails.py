#!/usr/bin/env python3
"""Two nodes in network namespaces, with four slow links: one fetch over all four, beside one link, and while one is lost.

unshare --net tests/network/rails.py target/debug/weft
"""

import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from hosts import Cluster, Host, await_that

LINKS = [1, 2, 3, 4]
RATE = "100mbit"
VALUE_BYTES = 384 << 20
GOAL = 3.5
SETTINGS = {"host_memory": "1280MiB", "resp.memory": "1280MiB", "resp.part": "2MiB", "fetch_deadline": "90s"}


def connect(near: Host, far: Host) -> None:
    """Link 0 has the announced addresses, and no limit."""
    for link in [0, *LINKS]:
        near.run(f"ip link add rail{link} type veth peer name rail{link} netns {far.pid}")
        for end, host in enumerate([near, far], 1):
            host.run("ip link set lo up")
            host.run(f"ip address add 10.99.{link}.{end}/24 dev rail{link}")
            host.run(f"ip link set rail{link} up")
            if link:
                host.run(f"tc qdisc add dev rail{link} root tbf rate {RATE} burst 128kb latency 50ms")


def seconds_of_a_fetch(cluster: Cluster, links: list[int]) -> float:
    for node in (cluster.holder, cluster.reader):
        node.start(rails=[f"rail{link}" for link in links], **SETTINGS)
    value = os.urandom(VALUE_BYTES)
    cluster.holder.share("timed", value)
    began = time.monotonic()
    fetched = cluster.reader.get("timed")
    took = cluster.reader.answered_at - began
    assert fetched == value
    assert cluster.reader.carried("bulk") == 0, "the link without a limit was used"
    shares = [round(cluster.reader.carried(f"10.99.{link}.1") / VALUE_BYTES, 2) for link in links]
    print(f"{len(links)} of {RATE}: {VALUE_BYTES * 8 / took / 1e6:.0f} Mbit/s, in shares of {shares}")
    return took


def lose_a_link(cluster: Cluster) -> None:
    reader, holder = cluster.reader, cluster.holder
    assert cluster.doctor() == {"rails": "good: 8 paths between neighbours in the roster carry blocks"}
    value = os.urandom(VALUE_BYTES)
    holder.share("cut", value)
    began = time.monotonic()
    with ThreadPoolExecutor() as threads:
        fetching = threads.submit(reader.get, "cut")
        await_that("the fetch begins", lambda: reader.metric('weft_node_host_slots{state="reserved"}') > 8)
        holder.host.run("ip link set rail2 down")
        assert fetching.result() == value
    print(f"with one lost meanwhile: {VALUE_BYTES * 8 / (reader.answered_at - began) / 1e6:.0f} Mbit/s")
    assert reader.failures("10.99.2.1") > 0
    assert "10.99.2.1 of reader does not reach holder" in cluster.doctor()["rails"]
    holder.host.run("ip link set rail2 up")
    before = reader.carried("10.99.2.1")

    def is_used_again() -> bool:
        key, value = os.urandom(8).hex(), os.urandom(32 << 20)
        holder.share(key, value)
        assert reader.get(key) == value
        return reader.carried("10.99.2.1") > before

    await_that("the link is used again", is_used_again)
    for node in (reader, holder):
        node.await_no_slot_in_use()


def bench(weft: str, far: Host) -> None:
    """As an operator measures two hosts."""
    command = [weft, "bench", "transfer", *(f"--rail=rail{link}" for link in LINKS)]
    with subprocess.Popen([*far.enter, *command, f"--listen={far.ip}:7432"], stdout=subprocess.PIPE) as listener:
        try:
            assert b"Serving" in listener.stdout.readline()
            subprocess.run([*command, f"--from={far.ip}:7432"], check=True)
        finally:
            listener.kill()


def main(weft: str) -> None:
    assert not any(name.startswith(("eth", "en")) for _, name in socket.if_nameindex()), "run this with `unshare --net`"
    keeps = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    with (
        subprocess.Popen(keeps, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as namespace,
        tempfile.TemporaryDirectory() as folder,
    ):
        namespace.stdout.readline()
        near, far = Host("10.99.0.1"), Host("10.99.0.2", namespace.pid)
        connect(near, far)
        cluster = Cluster(weft, pathlib.Path(folder), near, far)
        try:
            one = seconds_of_a_fetch(cluster, LINKS[:1])
            cluster.kill("reader", "holder")
            ratio = one / seconds_of_a_fetch(cluster, LINKS)
            print(f"four links beside one: {ratio:.2f} (goal: {GOAL})")
            lose_a_link(cluster)
        except BaseException:
            print(cluster.logs())
            raise
        finally:
            cluster.kill()
        bench(weft, far)
    sys.exit(None if ratio >= GOAL else "the goal was missed")


if __name__ == "__main__":
    main(sys.argv[1])
