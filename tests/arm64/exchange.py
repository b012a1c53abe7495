"""A node for arm64, in an emulator, shares blocks with one for this machine: exchange.py WEFT WEFT_FOR_ARM64"""

import random
import struct
import sys
import tempfile
from pathlib import Path

from harness.up import Up
from harness.waiting import await_that
from weft_kv import BlockHasher, Client, Contract

BLOCK_BYTES = 576 * 2 * 61 * 8
"""Eight tokens of DeepSeek V3. Its slots begin within pages of 64 KiB."""
BLOCKS = 48
CONTRACT = Contract(model="exchange", revision="1", layout="test:bf16", block_tokens=8, parts=[(BLOCK_BYTES, [0])])


def prompt(seed: int) -> tuple[list[bytes], bytes]:
    """Returns hashes, and blocks that shrink as KV in bfloat16 does."""
    chance = random.Random(seed)
    numbers = b"".join(struct.pack("<f", chance.gauss())[2:] for _ in range(BLOCK_BYTES // 2))
    blocks = b"".join(numbers[2 * turn :] + numbers[: 2 * turn] for turn in range(BLOCKS))
    return BlockHasher(CONTRACT).hash([seed] * 8 * BLOCKS), blocks


def attached(cluster: Up, node: int) -> Client:
    client = Client(cluster.socket(node), CONTRACT, endpoint=f"engine-{node}", url="http://127.0.0.1:1", deadline=60.0)
    await_that("the engine is attached", lambda: client.attached)
    return client


def loads(client: Client, hashes: list[bytes], expected: bytes, what: str) -> None:
    got = bytearray(len(expected))
    await_that(what, lambda: client.load(hashes, got, 60.0) == BLOCKS)
    assert got == expected, what
    print(f"passed: {what}", flush=True)


def main(folder: Path, own: str, for_arm64: str) -> None:
    emulated = folder / "weft"
    emulated.write_text(f'#!/bin/sh\nexec qemu-aarch64 -L /usr/aarch64-linux-gnu "{for_arm64}" "$@"\n')
    emulated.chmod(0o755)
    options = ["--no-replay", "--no-engines", "--restart=never", "--host-memory=128MiB"]
    cluster = Up(own, folder / "cluster", "127.0.64", folder / "up.log", *options)
    try:
        cluster.kill_one("node-2")
        cluster.weft = emulated
        cluster.start_one("node-2", cluster.admin(2))
        clients = {"this machine": attached(cluster, 1), "arm64": attached(cluster, 2)}
        for seed, (source, target) in enumerate([tuple(clients), tuple(reversed(clients))]):
            hashes, blocks = prompt(seed)
            await_that("all are stored", lambda: not clients[source].store(hashes, blocks).refused)  # noqa: B023
            loads(clients[target], hashes, blocks, f"{target} fetches from {source}")
    finally:
        cluster.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary), *sys.argv[1:])
