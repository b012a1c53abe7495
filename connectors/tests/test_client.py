"""The client against real node daemons: the extension module, from Python, over the real socket.

The sockets of two nodes of one cluster come in ``WEFT_TEST_SOCKETS``, separated by a comma; the golden block hashes are
in the file ``WEFT_TEST_VECTORS``. Standard library only.
"""

import hashlib
import json
import os
import signal
import socket as sockets
import struct
import time
import unittest
from array import array
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weft_kv import BlockHasher, Client, Contract
from weft_kv._native import Identity, ValueClient
from weft_kv.tails import slot_hash

BLOCK_BYTES = 10_000
BLOCKS = 12
SOCKETS = os.environ["WEFT_TEST_SOCKETS"].split(",")


def contract(**other) -> Contract:
    of = {"model": "py", "revision": "1", "layout": "test:u8", "block_tokens": 64, "parts": [(BLOCK_BYTES, [0])]}
    return Contract(**(of | other))


def attached(socket: str, name: str, **other) -> Client:
    client = Client(socket, contract(**other), endpoint=name, url="http://127.0.0.1:1", deadline=5.0)
    becomes(client, attached=True)
    return client


def await_that(probe):
    """Ask until there is an answer, for up to 30 s. Returns the last one."""
    until = time.monotonic() + 30
    while not (answer := probe()) and time.monotonic() < until:
        time.sleep(0.02)
    return answer


def becomes(client: Client, *, attached: bool) -> None:
    assert await_that(lambda: client.attached == attached), client.fault


def rows(count: int, seed: int) -> bytearray:
    return bytearray((seed + row * 131 + at * 7 + at // 251) % 256 for row in range(count) for at in range(BLOCK_BYTES))


class Tails(unittest.TestCase):
    def test_a_lookup_ends_at_the_last_block_with_its_tail(self):
        client = attached(SOCKETS[0], "tails", layout="test:tails2x1")
        self.addCleanup(client.close)
        blocks = BlockHasher(contract(layout="test:tails2x1")).hash(list(range(5 * 64)))
        client.store([*blocks[:4], slot_hash(blocks[1], 0), slot_hash(blocks[1], 1), slot_hash(blocks[3], 0)], rows(7, 1))
        lookup = client.lookup_usable(blocks, 5.0)
        self.assertTrue(lookup.wait(30))
        self.assertEqual((len(lookup), lookup.matched), (2, 4))
        lookup.release()
        self.assertEqual((len(lookup), lookup.matched), (0, 0))

    def test_a_malformed_rule_is_refused(self):
        with self.assertRaisesRegex(ValueError, "invalid tails"):
            contract(layout="test:tails2x")


class Hashes(unittest.TestCase):
    def test_a_chain_continues_where_it_was_left(self):
        hasher = BlockHasher(contract())
        tokens = list(range(200))
        whole = hasher.hash(tokens)
        self.assertEqual(len(whole), 3)
        self.assertEqual(hasher.hash(tokens[64:], before=1, parent=whole[0]), whole[1:])

    def test_salt_adapter_and_extra_keys_are_part_of_it(self):
        tokens = list(range(64))
        hashes = [
            BlockHasher(contract()).hash(tokens)[0],
            BlockHasher(contract(), salt="t").hash(tokens)[0],
            BlockHasher(contract(), adapter="t").hash(tokens)[0],
            BlockHasher(contract(revision="2")).hash(tokens)[0],
            BlockHasher(contract()).hash(tokens, extra={0: [b"image"]})[0],
        ]
        self.assertEqual(len(set(hashes)), len(hashes))

    def test_a_block_is_found_by_what_sglang_names_it(self):
        hasher, tokens = BlockHasher(contract(layout="sglang-hicache-1")), array("I", range(64))
        name = hashlib.sha256(tokens.tobytes()).hexdigest()
        self.assertEqual(hasher.named([name.encode()]), hasher.hash(list(tokens)))

    def test_every_golden_vector_is_reproduced(self):
        cases = json.loads(Path(os.environ["WEFT_TEST_VECTORS"]).read_text())["cases"]
        self.assertGreaterEqual(len(cases), 10)
        for case in cases:
            key = case["model_key"]
            adapter, salt = key.pop("adapter"), key.pop("salt")
            hasher = BlockHasher(Contract(**key, parts=[(1, [0])]), adapter=adapter, salt=salt)
            extra = {int(block): [bytes.fromhex(one) for one in keys] for block, keys in case["extra"].items()}
            hashes = [block.hex() for block in hasher.hash(case["tokens"], extra=extra)]
            self.assertEqual(hashes, case["block_hashes"], case["name"])

    def test_misuse_raises(self):
        hasher = BlockHasher(contract())
        with self.assertRaisesRegex(ValueError, "31 bytes"):
            hasher.hash([1] * 64, parent=b"x" * 31)
        with self.assertRaises(OverflowError):
            hasher.hash([-1] * 64)


class OneNode(unittest.TestCase):
    def setUp(self):
        self.client = attached(SOCKETS[0], f"py-{self._testMethodName[:40].replace('_', '-')}")
        self.hashes = BlockHasher(contract(), salt=self._testMethodName).hash(list(range(64 * BLOCKS)))
        self.rows = rows(BLOCKS, seed=len(self._testMethodName))

    def tearDown(self):
        self.client.close()

    def test_what_was_stored_is_loaded(self):
        done = self.client.store(self.hashes, self.rows)
        self.assertEqual((done.stored, done.present, done.refused), (BLOCKS, 0, 0))
        again = self.client.store(self.hashes, self.rows)
        self.assertEqual((again.stored, again.present), (0, BLOCKS))
        out = bytearray(len(self.rows))
        self.assertEqual(self.client.load(self.hashes, out, 5.0), BLOCKS)
        self.assertEqual(out, self.rows)

    def test_a_lookup_pins_the_leading_run(self):
        self.client.store(self.hashes[:5], memoryview(self.rows)[: 5 * BLOCK_BYTES])
        lookup = self.client.lookup(self.hashes, 5.0)
        self.assertTrue(lookup.wait(5.0))
        self.assertEqual(len(lookup), 5)
        out = bytearray(2 * BLOCK_BYTES)
        self.assertEqual(lookup.copy_into(out, 2, 2), 2)
        self.assertEqual(out, self.rows[2 * BLOCK_BYTES : 4 * BLOCK_BYTES])
        lookup.release()
        self.assertEqual((len(lookup), lookup.copy_into(out, 0, 2)), (0, 0))

    def test_a_prefix_is_stored_step_by_step(self):
        first, rest = memoryview(self.rows)[: 5 * BLOCK_BYTES], memoryview(self.rows)[5 * BLOCK_BYTES :]
        self.client.store(self.hashes[:5], first)
        self.assertEqual(self.client.extend(self.hashes, 5), BLOCKS, "there is room for all")
        self.assertEqual(self.client.store(self.hashes[5:], rest).stored, BLOCKS - 5)
        self.assertEqual(self.client.load(self.hashes, bytearray(len(self.rows)), 5.0), BLOCKS)

    def test_buffers_are_checked(self):
        with self.assertRaisesRegex(ValueError, "expected 120000"):
            self.client.store(self.hashes, self.rows[1:])
        with self.assertRaisesRegex(BufferError, "read-only"):
            self.client.load(self.hashes, bytes(self.rows), 1.0)
        with self.assertRaisesRegex(BufferError, "contiguous"):
            self.client.store(self.hashes[:1], memoryview(self.rows)[: 2 * BLOCK_BYTES : 2])
        with self.assertRaisesRegex(ValueError, "deadline"):
            self.client.lookup(self.hashes, -1.0)

    def test_closed_is_a_miss(self):
        self.client.store(self.hashes, self.rows)
        self.client.close()
        self.assertFalse(self.client.attached)
        self.assertEqual(self.client.load(self.hashes, bytearray(len(self.rows)), 1.0), 0)
        self.assertEqual(self.client.store(self.hashes, self.rows).refused, BLOCKS)

    def test_a_load_in_flight_when_the_client_is_closed_is_a_miss(self):
        client = Client(SOCKETS[0], contract(), endpoint="py-waits", url="http://127.0.0.1:1", deadline=0.1)
        becomes(client, attached=True)
        with sockets.socket(sockets.AF_UNIX) as probe:
            probe.connect(SOCKETS[0])
            daemon, _, _ = struct.unpack("3i", probe.getsockopt(sockets.SOL_SOCKET, sockets.SO_PEERCRED, 12))
        os.kill(daemon, signal.SIGSTOP)
        try:
            with ThreadPoolExecutor(1) as threads:
                waits = threads.submit(client.load, self.hashes, bytearray(len(self.rows)), 0.5)
                await_that(waits.running)
                client.close()
                self.assertEqual(waits.result(), 0)
        finally:
            os.kill(daemon, signal.SIGCONT)


class TwoNodes(unittest.TestCase):
    def test_a_block_reaches_the_other_node(self):
        one, other = attached(SOCKETS[0], "py-one"), attached(SOCKETS[1], "py-other")
        hashes = BlockHasher(contract(), salt="two").hash(list(range(64 * BLOCKS)))
        sent = rows(BLOCKS, seed=3)
        self.assertEqual(one.store(hashes, sent).stored, BLOCKS)
        out = bytearray(len(sent))

        def came() -> bool:
            found = other.lookup(hashes, 5.0)
            self.assertTrue(found.wait(10.0))
            count = found.copy_into(out, 0, BLOCKS)
            found.release()
            return count == BLOCKS

        # The index lists the blocks within milliseconds.
        self.assertTrue(await_that(came))
        self.assertEqual(out, sent)
        one.close()
        other.close()


class Identities(unittest.TestCase):
    def identified(self, socket: str, name: str, digest: str) -> Client:
        identity = Identity(digest, {"weights": digest}, may_inherit=True)
        client = Client(socket, contract(), endpoint=name, url="http://127.0.0.1:1", identity=identity)
        self.addCleanup(client.close)
        becomes(client, attached=True)
        return client

    def test_the_first_identity_inherits_from_an_engine_without_one(self):
        old = attached(SOCKETS[0], "py-old")
        old.store(BlockHasher(contract()).hash([7] * 64), rows(1, 0))
        self.assertIsNone(old.inherits)
        old.close()
        heir = self.identified(SOCKETS[1], "py-heir", "a")
        self.assertEqual(heir.inherits, True)
        self.assertEqual(self.identified(SOCKETS[0], "py-rival", "b").inherits, False)
        heir.identify(Identity("c", {}, may_inherit=False))
        self.assertEqual(heir.inherits, False)

    def test_only_misuse_raises(self):
        client = Client("/nonexistent/engine.sock", contract(), endpoint="py-none", url="http://127.0.0.1:1")
        self.addCleanup(client.close)
        for reason in ("weights", "adapter", "media", "embeddings", "streamed_input", "stale_cache"):
            client.count_unidentified(reason)
        client.count_verification(64)
        client.count_verification(64, "layer 3 differs")
        self.assertRaisesRegex(ValueError, "not a reason", client.count_unidentified, "other")
        self.assertRaisesRegex(ValueError, "digest", Identity, "", {}, may_inherit=True)


class Absence(unittest.TestCase):
    def test_a_refused_store_of_values_fails_and_a_miss_does_not(self):
        client = ValueClient("/nonexistent/engine.sock", endpoint="py-values")
        self.addCleanup(client.close)
        client.submit_batch_set(["key"], [b"value"])
        ((_, succeeded, error, keys),) = await_that(client.drain_completions)
        self.assertEqual((succeeded, keys), (False, [False]))
        self.assertIn("not stored", error)
        job = client.submit_batch_exists(["key"])
        self.assertEqual(await_that(client.drain_completions), [(job, True, "", [False])])

    def test_no_daemon_is_a_miss_and_says_why(self):
        client = Client("/nonexistent/engine.sock", contract(), endpoint="py-none", url="http://127.0.0.1:1")
        hashes = BlockHasher(contract()).hash(list(range(64)))
        self.assertEqual(client.load(hashes, bytearray(BLOCK_BYTES), 1.0), 0)
        self.assertTrue(client.lookup(hashes, 1.0).done)
        self.assertIn("/nonexistent/engine.sock", await_that(lambda: client.fault))

    def test_another_layout_under_the_same_model_key_is_refused_with_both_sides(self):
        first = attached(SOCKETS[0], "py-first", model="refused")
        client = Client(SOCKETS[0], contract(model="refused", parts=[(77, [0])]), endpoint="py-second", url="http://127.0.0.1:1")
        self.assertRegex(await_that(lambda: client.fault), r"parts.*10000.*77")
        client.close()
        first.close()


if __name__ == "__main__":
    unittest.main(verbosity=2)
