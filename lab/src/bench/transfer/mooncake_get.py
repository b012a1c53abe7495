"""Mooncake's store over TCP, driven by lines: "in_flight seconds" in, "bytes seconds" out, after a first line "ready".

One process owns the memory, another (this one) gets objects into a buffer that it registered, as an engine would.
Arguments: bytes of an object, objects, slots of the buffer.
"""

import ctypes
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from mooncake.store import MooncakeDistributedStore

HOST = "127.0.0.1"
OWNS = "own"


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server((HOST, 0)) for _ in range(count)]
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


def store(master: str, segment: int) -> MooncakeDistributedStore:
    own = MooncakeDistributedStore()
    port = free_ports(1)[0]
    failed = own.setup(f"{HOST}:{port}", "P2PHANDSHAKE", segment, 16 << 20, "tcp", "", master)
    if failed:
        sys.exit(f"setup failed with {failed}")
    return own


def own(master: str, segment: str) -> None:
    """Give memory until stdin ends."""
    owner = store(master, int(segment))
    print("ready", flush=True)
    sys.stdin.read()
    owner.close()


def get(master: str, size: int, objects: int, slots: int) -> None:
    """Store the objects, then get them as lines ask for it."""
    client = store(master, 0)
    buffer = (ctypes.c_char * (size * slots))()
    start = ctypes.addressof(buffer)
    if client.register_buffer(start, size * slots):
        sys.exit("the buffer was not registered")
    for number in range(objects):
        slot = start + number % slots * size
        ctypes.memset(slot, number % 251, size)
        if client.put_from(f"o{number}", slot, size):
            sys.exit("an object was not stored")
    print("ready", flush=True)
    turn, lock = 0, threading.Lock()
    for line in sys.stdin:
        in_flight, seconds = int(line.split()[0]), float(line.split()[1])
        began, done = time.monotonic(), []

        def run(began: float = began, seconds: float = seconds, done: list[int] = done) -> None:
            nonlocal turn
            while time.monotonic() - began < seconds:
                with lock:
                    number, turn = turn, turn + 1
                done.append(client.get_into(f"o{number % objects}", start + number % slots * size, size))

        threads = [threading.Thread(target=run) for _ in range(in_flight)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if any(got != size for got in done):
            sys.exit("an object did not come")
        print(len(done) * size, time.monotonic() - began, flush=True)
    client.close()


def main() -> None:
    """Start a master and an owner, and get from them."""
    size, objects, slots = (int(one) for one in sys.argv[1:])
    port, metrics = free_ports(2)
    command = [Path(sys.executable).parent / "mooncake_master", f"-rpc_port={port}", f"-metrics_port={metrics}"]
    with tempfile.TemporaryFile() as log, subprocess.Popen(command, stdout=log, stderr=log) as master:
        try:
            for _ in range(100):
                with socket.socket() as probe:
                    if probe.connect_ex((HOST, port)) == 0:
                        break
                time.sleep(0.1)
            address = f"{HOST}:{port}"
            owner_command = [sys.executable, __file__, OWNS, address, str(2 * size * objects)]
            pipe = subprocess.PIPE
            with subprocess.Popen(owner_command, stdin=pipe, stdout=pipe, stderr=log, text=True) as owner:
                while owner.stdout.readline().strip() != "ready":
                    if owner.poll() is not None:
                        sys.exit("the owner of the memory ended")
                get(address, size, objects, slots)
                owner.stdin.close()
        finally:
            master.kill()


if __name__ == "__main__":
    own(*sys.argv[2:]) if sys.argv[1] == OWNS else main()
