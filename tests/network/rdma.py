#!/usr/bin/env python3
"""Two nodes fetch over verbs, and every byte is compared, while fetches are cancelled, blocks evicted, the link cut, and the peer
killed.

tests/network/soft_roce.sh tests/network/rdma.py target/debug/weft
"""

import contextlib
import os
import pathlib
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from hosts import Cluster, Host, await_that

PORT = "rxe0:1"
VALUE_BYTES = 1 << 20
# Room for seven values. Timeouts suit an emulated processor.
SETTINGS = {"host_memory": "8MiB", "resp.memory": "8MiB", "resp.part": "64KiB", "fetch_deadline": "30s", "rail_timeout": "5s"}
THREADS = ThreadPoolExecutor()


def start_holder(cluster: Cluster) -> None:
    cluster.holder.start(**SETTINGS, **{"rdma.devices": ["rxe1"]})


def start_reader(cluster: Cluster, **settings: object) -> None:
    cluster.reader.start(**(SETTINGS | settings), **{"rdma.devices": ["rxe0"]})


def share(cluster: Cluster) -> tuple[str, bytes]:
    key, value = os.urandom(8).hex(), os.urandom(VALUE_BYTES)
    cluster.holder.share(key, value)
    return key, value


def comes_by_rdma(cluster: Cluster) -> None:
    def does() -> bool:
        key, value = share(cluster)
        before = cluster.reader.carried(PORT)
        assert cluster.reader.get(key) in (None, value), "wrong bytes"
        return cluster.reader.carried(PORT) - before >= VALUE_BYTES and cluster.reader.get(key) == value

    await_that("a whole value comes by RDMA", does)


@contextlib.contextmanager
def slow_cable(cluster: Cluster, delay_ms: int) -> Iterator[None]:
    cluster.reader.host.run(f"tc qdisc add dev veth0 root netem delay {delay_ms}ms")
    try:
        yield
    finally:
        cluster.reader.host.run("tc qdisc del dev veth0 root")


def under_way(cluster: Cluster, key: str) -> Future[bytes | None]:
    """Begins a fetch, and returns when the holder has lent blocks for it."""
    served = cluster.holder.metric("weft_node_served_blocks_total")
    fetching = THREADS.submit(cluster.reader.get, key)
    await_that("blocks are lent", lambda: cluster.holder.metric("weft_node_served_blocks_total") > served)
    return fetching


def doctor_finds_both_ports(cluster: Cluster) -> None:
    found = cluster.doctor()
    assert found["rdma"].startswith("good: 2 ports at 2 nodes, MTU 4096"), found
    assert found["rails"].startswith("good: 2 paths"), found


def blocks_are_evicted(cluster: Cluster) -> None:
    key, value = share(cluster)
    with slow_cable(cluster, 1000):
        fetching = under_way(cluster, key)
        floods = 0
        while not fetching.done() or floods < 16:
            cluster.holder.set(os.urandom(8).hex(), os.urandom(VALUE_BYTES))
            floods += 1
        assert fetching.result() in (None, value), "wrong bytes"
    assert cluster.holder.metric("weft_node_evicted_blocks_total") > 0


def the_link_is_cut(cluster: Cluster) -> None:
    key, value = share(cluster)
    failures, by_tls = cluster.reader.failures(PORT), cluster.reader.carried("bulk")
    with slow_cable(cluster, 1500):
        fetching = under_way(cluster, key)
        cluster.reader.host.run("ip link set veth1 down")
        assert fetching.result() == value
    assert cluster.reader.failures(PORT) > failures
    assert cluster.reader.carried("bulk") - by_tls >= VALUE_BYTES
    assert "does not reach" in cluster.doctor()["rails"]
    cluster.reader.host.run("ip link set veth1 up")


def the_kernel_encrypts_what_falls_back(cluster: Cluster) -> None:
    for node in (cluster.reader, cluster.holder):
        assert node.metric("weft_transport_kernel_tls_connections_total") > 0


def the_peer_is_killed(cluster: Cluster) -> None:
    key, value = share(cluster)
    with slow_cable(cluster, 1500):
        fetching = under_way(cluster, key)
        cluster.holder.kill()
        assert fetching.result() in (None, value), "wrong bytes"
    start_holder(cluster)


def fetches_are_cancelled(cluster: Cluster) -> None:
    cluster.reader.kill()
    start_reader(cluster, fetch_deadline="2s")
    comes_by_rdma(cluster)
    key, _ = share(cluster)
    own = {f"own {number}": os.urandom(VALUE_BYTES) for number in range(4)}
    with slow_cable(cluster, 4000):
        assert under_way(cluster, key).result() is None
        # These take the slots, while the reads are still on the cable.
        for name, value in own.items():
            cluster.reader.set(name, value)
        time.sleep(5)
    found = {name: cluster.reader.get(name) for name in own}
    assert any(found.values())
    assert all(found[name] in (None, value) for name, value in own.items()), "wrong bytes"


def main(weft: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(weft, pathlib.Path(folder), Host("127.0.0.2"), Host("127.0.0.3"))
        try:
            start_holder(cluster)
            start_reader(cluster)
            comes_by_rdma(cluster)
            for step in (
                doctor_finds_both_ports,
                blocks_are_evicted,
                the_link_is_cut,
                the_kernel_encrypts_what_falls_back,
                the_peer_is_killed,
                fetches_are_cancelled,
            ):
                step(cluster)
                comes_by_rdma(cluster)
                for node in (cluster.reader, cluster.holder):
                    node.await_no_slot_in_use()
                print(f"ok: {step.__name__.replace('_', ' ')}", flush=True)
        except BaseException:
            print(cluster.logs())
            raise
        finally:
            cluster.kill()


if __name__ == "__main__":
    main(sys.argv[1])
