"""A member and two nodes as real processes. Values of the Redis port are the blocks: one node stores them, the other fetches."""

import ctypes
import functools
import json
import os
import pathlib
import socket
import subprocess
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "lab"))
from harness import waiting
from harness.ports import samples
from harness.process import Process
from harness.settings import as_options

# Longest wait for anything, also under emulation.
PATIENCE = 120
CLONE_NEWNET = 0x40000000

await_that = functools.partial(waiting.await_that, patience=PATIENCE)


class Host:
    """An address, in the network namespace of a process, or in this one."""

    def __init__(self, ip: str, pid: int | None = None) -> None:
        self.ip, self.pid = ip, pid
        self.enter = ["nsenter", f"--net=/proc/{pid}/ns/net"] if pid else []

    def run(self, line: str) -> None:
        subprocess.run([*self.enter, *line.split()], check=True)

    def connect(self, ip: str, port: int) -> socket.socket:
        if self.pid is None:
            return socket.create_connection((ip, port), PATIENCE)
        setns = ctypes.CDLL(None).setns
        ours, theirs = (os.open(f"/proc/{of}/ns/net", os.O_RDONLY) for of in ("thread-self", self.pid))
        try:
            assert setns(theirs, CLONE_NEWNET) == 0
            return socket.create_connection((ip, port), PATIENCE)
        finally:
            assert setns(ours, CLONE_NEWNET) == 0
            os.close(ours)
            os.close(theirs)

    def admin(self, port: int, path: str) -> str:
        with self.connect(self.ip, port) as link:
            link.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            return link.makefile().read()


class Node:
    """A node, and a client of its Redis port."""

    def __init__(self, cluster: "Cluster", name: str, host: Host, port: int) -> None:
        self.cluster, self.name, self.host, self.port = cluster, name, host, port
        # When the last answer began, which is after its value was fetched.
        self.answered_at = 0.0

    def start(self, **settings: object) -> None:
        ip, folder = self.host.ip, self.cluster.folder
        own = {"name": self.name, "fabric": f"{ip}:7410", "admin": f"{ip}:7411", "bulk": f"{ip}:7412"}
        own |= {"socket": f"{folder}/{self.name}.sock", "state_dir": f"{folder}/{self.name}"}
        own |= {"metadata": [self.cluster.member], "lookup_deadline": "20s", "resp.listen": f"127.0.0.1:{self.port}"}
        self.cluster.start(self.host, "node", self.name, own | settings, 7411)

    def kill(self) -> None:
        self.cluster.kill(self.name)

    def set(self, key: str, value: bytes) -> None:
        assert self._ask(b"SET", key.encode(), value) == b"+OK"

    def share(self, key: str, value: bytes) -> None:
        """Stores a value, and waits until the directory lists it."""
        self.set(key, value)
        time.sleep(0.5)
        await_that("reports are taken", lambda: self.metric("weft_node_waiting_reports") == 0)

    def get(self, key: str) -> bytes | None:
        return self._ask(b"GET", key.encode())

    def metric(self, series: str) -> float:
        (value,) = samples(self.host.admin(7411, "/metrics"), series)
        return value

    def carried(self, rail: str) -> float:
        return self.metric(f'weft_transport_rail_bytes_total{{rail="{rail}"}}')

    def failures(self, rail: str) -> float:
        return self.metric(f'weft_transport_rail_failures_total{{rail="{rail}"}}')

    def await_no_slot_in_use(self) -> None:
        for state in ("reserved", "pinned"):
            series = f'weft_node_host_slots{{state="{state}"}}'
            await_that(f"{self.name} has no {state} slot", lambda series=series: self.metric(series) == 0)

    def _ask(self, *words: bytes) -> bytes | None:
        with self.host.connect("127.0.0.1", self.port) as link, link.makefile("rb") as answer:
            link.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
            line = answer.readline().strip()
            self.answered_at = time.monotonic()
            if line == b"$-1":
                return None
            return answer.read(int(line[1:])) if line.startswith(b"$") else line


class Cluster:
    """The member is on the reader's host. The nodes are not started yet."""

    def __init__(self, weft: str, folder: pathlib.Path, reader: Host, holder: Host) -> None:
        self.weft, self.folder, self.member = weft, folder, f"{reader.ip}:7400"
        self.running: dict[str, Process] = {}
        self.reader, self.holder = Node(self, "reader", reader, 6379), Node(self, "holder", holder, 6380)
        self._certs("init")
        for role, name in (("metadata", "1"), ("node", "reader"), ("node", "holder"), ("admin", "ann")):
            self._certs("issue", "--role", role, "--name", name)
        settings = {"member": 1, "data": f"{folder}/member", "fabric": self.member, "admin": f"{reader.ip}:7401"}
        self.start(reader, "metadata", "1", settings | {"members.1": self.member, "node_lease": "60s"}, 7401)

    def start(self, host: Host, role: str, name: str, settings: dict[str, object], admin_port: int) -> None:
        stem = f"{self.folder}/certs/{role}-{name}"
        identity = {"identity.cert": f"{stem}.pem", "identity.key": f"{stem}.key", "identity.ca": f"{self.folder}/certs/ca.pem"}
        self.running[name] = Process(
            [*host.enter, self.weft, role, *as_options(settings | identity)], self.folder / f"{name}.log"
        )
        self.running[name].wait_until(lambda: " 200 " in host.admin(admin_port, "/ready"), PATIENCE)

    def kill(self, *names: str) -> None:
        for name in names or list(self.running):
            self.running.pop(name).kill()

    def doctor(self) -> dict[str, str]:
        """The lines of `weft doctor` about rails, by their names."""
        certs = self.folder / "certs"
        command = [self.weft, "doctor", "--json", "--metadata", self.member, "--ca", certs / "ca.pem"]
        command += ["--cert", certs / "admin-ann.pem", "--key", certs / "admin-ann.key"]
        # Under emulation, its first calls may time out.
        for _ in range(5):
            printed = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)["findings"]
            if found := [one for one in printed if one["of"].startswith(("rail", "rdma"))]:
                return {one["of"]: f"{one['state']}: {one['seen']}" for one in found}
        raise AssertionError(printed)

    def logs(self) -> str:
        return "\n".join(f"--- {log.name}\n{log.read_text()[-3000:]}" for log in self.folder.glob("*.log"))

    def _certs(self, *arguments: str) -> None:
        subprocess.run([self.weft, "certs", *arguments, "--dir", self.folder / "certs"], check=True, capture_output=True)
