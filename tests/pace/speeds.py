"""What one core achieves with the connector's copier and a node, as a ratio to a plain copy of the same bytes.

Host memory stands for the device, so the core copies each block once, as it does with memory that is not pinned.
"""

import os
import statistics
import tempfile
import time
from pathlib import Path

import numpy as np
from node import PATIENCE, Node, await_that
from weft_kv._native import Client, Contract, NumberLayouts, PageCopier, Permit, checksum_of

from hosts import OF_A_COPY

BLOCK_BYTES, BLOCKS = 8 << 20, 32
"""Those of Llama-8B, and more than a processor's caches hold."""
ROUNDS = 15


def seconds(work) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


def one_round(client: Client, pages: np.ndarray, other: np.ndarray) -> dict[str, float]:
    layout = [(pages.ctypes.data, BLOCK_BYTES, BLOCK_BYTES, 0, 1)]
    copier = PageCopier(None, [layout], pages=len(pages), slot_bytes=BLOCK_BYTES, pinned_bytes=0)
    rows, hashes = [(0, [page]) for page in range(1, len(pages))], [os.urandom(32) for _ in range(BLOCKS)]
    checked = client.with_numbers(NumberLayouts([[(0, BLOCK_BYTES, "bfloat16")]]))

    def save() -> None:
        assert copier.store(checked, hashes, rows, Permit(), after=0).stored == BLOCKS

    def load() -> None:
        lookup = client.lookup(hashes, PATIENCE)
        assert lookup.wait(PATIENCE) and copier.load(lookup, 0, rows, after=0) == BLOCKS
        lookup.release()

    plain = seconds(lambda: list(map(np.copyto, other, pages[1:])))
    took = {"save": seconds(save), "load": seconds(load), "sum": seconds(lambda: list(map(checksum_of, other)))}
    return {name: plain / one for name, one in took.items()} | {"copy": other.nbytes / plain / 1e9}


def main() -> None:
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    pages, other = (np.ones((count, BLOCK_BYTES), dtype=np.uint8) for count in (BLOCKS + 1, BLOCKS))
    with tempfile.TemporaryDirectory() as folder:
        node = Node(Path(folder), "768MiB")
        contract = Contract(model="m", revision="r", layout="l", block_tokens=64, parts=[(BLOCK_BYTES, [0])])
        client = Client(node.socket, contract, endpoint="e", url="http://127.0.0.1:1", deadline=PATIENCE)
        await_that("the node has its memory", lambda: client.attached and not node.is_populating())
        rounds = [one_round(client, pages, other) for _ in range(ROUNDS)]
        client.close()
        node.stop()
    median = {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}
    print(f"One core copies {median['copy']:.1f} GB/s. Ratios to that, as the median of {ROUNDS} rounds:\n")
    print("| | measured | simulated |\n|---|--:|--:|")
    for name, assumed in OF_A_COPY.items():
        print(f"| {name} | {median[name]:.2f} | {assumed:.2f} |")


if __name__ == "__main__":
    main()
