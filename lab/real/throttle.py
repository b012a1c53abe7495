"""Slows links and drives down to the pace of a CPU, beside which every load would be free.

Eight H200 make the KV cache of an agent's prompt at about 3 GB/s (70B, fp8; docs/engine-model.md). A link of 100 Gbit/s is four
times as fast, and a drive twice.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from harness.process import Process

LINK_TO_PREFILL = 4
DRIVE_TO_PREFILL = 2
MARK = "RIVALS_OWN_NETWORK"


def enter_own_network() -> None:
    """Run the script anew in a network namespace, whose loopback it may slow down. Returns only there."""
    if os.environ.get(MARK):
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        return
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        sys.exit("slow links need a network namespace: run this as root, or with ARGS=--unthrottled")
    own = {MARK: "1", "HF_HUB_OFFLINE": "1", "VLLM_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo"}
    os.execvpe(unshare[0], [*unshare, sys.executable, *sys.argv], os.environ | own)  # noqa: S606


def links(ports: Iterable[int], prefill_bytes_per_second: float) -> None:
    """Limit what servers send from these ports."""
    rate = f"{LINK_TO_PREFILL * prefill_bytes_per_second:.0f}bps"
    commands = ["qdisc add dev lo root handle 1: htb", f"class add dev lo parent 1: classid 1:1 htb rate {rate} quantum 65536"]
    commands += [f"filter add dev lo parent 1: protocol ip u32 match ip sport {port} 0xffff flowid 1:1" for port in ports]
    subprocess.run(["tc", "qdisc", "del", "dev", "lo", "root"], check=False, stderr=subprocess.DEVNULL)
    subprocess.run(["tc", "-batch", "-"], input="\n".join([*commands, ""]), text=True, check=True)


def drive(node_pid: int, block_bytes: int, prefill_bytes_per_second: float, logs: Path) -> Process:
    """Delay each read of a node's drive, until the returned process stops."""
    threads = Path(f"/proc/{node_pid}/task").iterdir()
    readers = [thread.name for thread in threads if re.fullmatch(r"weft-disk0-\d+\n", (thread / "comm").read_text())]
    seconds = len(readers) * block_bytes / (DRIVE_TO_PREFILL * prefill_bytes_per_second)
    command = ["strace", f"--output={os.devnull}", "--trace=preadv", f"--inject=preadv:delay_enter={1e6 * seconds:.0f}"]
    strace = Process([*command, f"--attach={','.join(readers)}"], logs / f"drive-{node_pid}.log")
    strace.wait_until(lambda: strace.output().count("attached") == len(readers))
    return strace
