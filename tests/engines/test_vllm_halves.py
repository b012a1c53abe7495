"""Tests the halves of vLLM's connector without an engine and with a fake node, for cases that a real one on a CPU lacks."""

import ctypes
import threading
import unittest
from collections import Counter
from types import SimpleNamespace
from unittest import mock

import numpy as np
import torch
from vllm.v1.kv_offload.base import ReqContext, make_offload_key
from weft_kv import Contract
from weft_kv.misses import Misses
from weft_kv.settings import Settings
from weft_kv.verification import Verifier
from weft_kv.vllm.identity.contract import ORDER
from weft_kv.vllm.internals.groups import Group
from weft_kv.vllm.internals.layers import Layer, RankCache, in_order
from weft_kv.vllm.offloading.lookups import Lookups
from weft_kv.vllm.offloading.rows import Rows
from weft_kv.vllm.orders import LoadOrder, SaveOrder, Transfer
from weft_kv.vllm.plan import make_plan
from weft_kv.vllm.worker import WorkerHalf
from weft_kv.vllm.worker.pages import Pages
from weft_kv.vllm.worker.part import Part
from weft_kv.withholding import Withholding

from processes import await_that

BLOCKS, HEADS, TOKENS, CONTENT = 6, 2, 128, 4
LAYER = Layer("layer", 0, HEADS * TOKENS * CONTENT * 2)
PLAN = make_plan([Group(TOKENS)], [RankCache(0, "host", (LAYER,))], {0: 1}, TOKENS, whole_windows=True)


def load(number: int, hashes: list[bytes], pages: list[int]) -> LoadOrder:
    return LoadOrder([Transfer(0, hashes, {0: pages})], number=number)


class Node:
    """A fake node that has every block, and records the order of copies. `rows` has the stored blocks."""

    attached = True

    def __init__(self):
        self.rows, self.copied, self.answers = [], [], threading.Event()

    def of(self, owner):  # noqa: ARG002
        return self

    def store(self, hashes, rows):
        self.rows += [row.tobytes() for row in rows]
        return SimpleNamespace(stored=len(hashes), present=0, refused=0)

    def store_pieces(self, hashes, pieces):
        self.rows += [ctypes.string_at(address, size) for address, size in pieces]
        return SimpleNamespace(stored=len(hashes), present=0, refused=0)

    def load_pieces(self, hashes, pieces, deadline):  # noqa: ARG002
        for address, size in pieces:
            ctypes.memmove(address, self.rows.pop(0), size)
        return len(hashes)

    def lookup(self, hashes, deadline):  # noqa: ARG002
        def copy_into(out, first, count):
            self.copied.append(hashes[first])
            for row, number in zip(out, range(first, first + count), strict=True):
                row[:] = memoryview(self.rows[number]) if self.rows else 0
            return count

        return SimpleNamespace(wait=self.answers.wait, copy_into=copy_into, release=lambda: None)

    def close(self):
        pass


class Stored:
    """A fake tier that finds these chunks."""

    def __init__(self, keys):
        self.keys = keys
        self.misses = Misses(TOKENS)
        self.comparable = {}

    def find(self, _client, sources):
        (keys,) = sources
        return next((count for count, key in enumerate(keys) if key not in self.keys), len(keys))

    def find_each(self, _client, keys):
        return [key in self.keys for key in keys]


TRUSTING = Withholding(Verifier(None, 0, TOKENS, None))


class Halves(unittest.TestCase):
    def setUp(self):
        self.node = Node()
        self.contract = Contract(model="m", revision="r", layout="l", block_tokens=TOKENS, parts=[(LAYER.page_bytes, [0])])

    def ended(self, worker: WorkerHalf, orders: int) -> dict[int, bool]:
        """Waits until this many orders have ended. Returns whether each is done."""
        ended = {}
        while len(ended) < orders:
            ended |= {outcome.number: outcome.is_done for outcome in await_that("an order has ended", worker.orders.take)}
        return ended

    def pages(self, cache: torch.Tensor) -> Pages:
        return Pages(
            {LAYER: in_order(cache, BLOCKS, in_planes=False)},
            PLAN.ranks[0],
            Settings(staging_bytes=LAYER.page_bytes, device_copies=False),
        )

    def worker(self, names=None) -> WorkerHalf:
        pages = self.pages(torch.zeros(BLOCKS, HEADS, TOKENS, CONTENT, dtype=torch.int16))
        worker = WorkerHalf([Part(self.node, pages, None)], Settings(deadline=60.0), names)
        self.addCleanup(worker.close)
        return worker

    def test_kernels_with_smaller_blocks_store_the_same_bytes(self):
        whole = torch.arange(BLOCKS * HEADS * TOKENS * CONTENT).to(torch.int16).view(BLOCKS, HEADS, TOKENS, CONTENT)
        halves = whole.unflatten(2, (2, TOKENS // 2)).transpose(1, 2).flatten(0, 1).contiguous()
        stored = []
        for cache in (whole, halves):
            self.node.rows.clear()
            list(self.pages(cache).store(self.node, [b"a", b"b"], Transfer(0, [b"a", b"b"], {0: [2, 5]}), None))
            stored.append(list(self.node.rows))
        self.assertEqual(*stored)
        self.assertEqual(stored[0], [whole[block].numpy().tobytes() for block in (2, 5)])
        self.assertEqual(ORDER, "vllm-2", "another byte order needs another name")

        # Load them again, into other blocks.
        self.node.answers.set()
        loaded = torch.zeros_like(halves)
        order = Transfer(0, [b"a", b"b"], {0: [1, 3]})
        self.assertEqual(sum(self.pages(loaded).load(self.node.lookup(order.hashes, 1.0), order, None)), 2)
        self.assertTrue(loaded.view(BLOCKS, -1)[[1, 3]].equal(halves.view(BLOCKS, -1)[[2, 5]]))

    def test_a_load_does_not_wait_for_large_loads_or_fetches_of_others(self):
        worker = self.worker()
        worker.load([load(1, [b"1", b"2", b"3"], [1, 2, 3]), load(2, [b"small"], [4])])
        self.node.answers.set()
        self.assertEqual(self.ended(worker, 2), {1: True, 2: True})
        self.assertCountEqual(self.node.copied[:2], [b"1", b"small"])

        fetched = self.node.answers = threading.Event()
        worker.load([load(3, [b"fetched"], [5])])
        self.node.answers = threading.Event()
        self.node.answers.set()
        worker.load([load(4, [b"here"], [1])])
        self.assertEqual(self.ended(worker, 1), {4: True})
        fetched.set()
        self.assertEqual(self.ended(worker, 1), {3: True})

    def test_each_host_has_its_own_parts_and_names(self):
        ranks = [RankCache(rank, f"host {rank // 2}", (LAYER,)) for rank in range(4)]
        for copies, parts in ((1, [[0], [1], [2], [3]]), (2, [[0, 1], [2, 3]]), (4, [[0, 1], [2, 3]])):
            plan = make_plan(PLAN.groups, ranks, {0: copies}, TOKENS, whole_windows=True)
            self.assertEqual([[one.rank for one in part] for part in plan.parts], parts)

        worker = self.worker(SimpleNamespace(named=lambda hashes: [b"there " + name for name in hashes]))
        self.node.extend = mock.Mock()
        worker.save([SaveOrder([Transfer(0, [b"2"], {0: [3]})], b"", before=[b"1"], number=1)])
        self.ended(worker, 1)
        self.node.extend.assert_called_once_with([b"there 1", b"there 2"], 1)

    def test_a_tier_copies_rows_out_and_in(self):
        self.node.answers.set()
        memory = torch.randint(-128, 128, (6, LAYER.page_bytes), dtype=torch.int8).numpy()
        expected = memory[[3, 1, 2]]
        rows = Rows(
            None, SimpleNamespace(groups=[]), memory, self.contract, Settings(staging_bytes=2 * LAYER.page_bytes), Counter()
        )
        rows.comparable = {}
        self.node.with_numbers = lambda _: self.node
        chunks, names = SimpleNamespace(client=self.node, withheld=(), withholding=TRUSTING), [b"a", b"b", b"c"]
        self.assertEqual(rows.store(chunks, SimpleNamespace(keys=names, chunk_ids=np.array([3, 1, 2])), [names]), 3)
        self.assertEqual(rows.load(chunks, SimpleNamespace(keys=names, chunk_ids=np.array([0, 4, 5])), [names]), 3)
        self.assertTrue((memory[[0, 4, 5]] == expected).all())

    def test_a_tier_finds_windows_after_chunks_that_vllm_has_itself(self):
        every, window = ([make_offload_key(bytes([chunk]) * 32, group) for chunk in range(9)] for group in (0, 1))
        context = ReqContext("request")
        for chunk in range(9):
            context.set_offload_key_position(every[chunk], (chunk + 1) * TOKENS)
            context.set_offload_key_position(window[chunk], (chunk + 1) * TOKENS)
        requests = SimpleNamespace(
            known=lambda _: SimpleNamespace(client=None, sources=lambda keys, _: [keys], withholding=TRUSTING)
        )
        lookups = Lookups("weft", Stored({window[5], window[6], window[8]}), requests)
        self.addCleanup(lookups.shutdown)
        asked = every[7:] + window[8:0:-1]
        found = lookups.batch_lookup(asked, context)
        self.assertEqual([key for key, there in zip(asked, found, strict=True) if there], [window[6], window[5]])


if __name__ == "__main__":
    unittest.main(verbosity=2)
