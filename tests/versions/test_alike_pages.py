"""Small pages are gathered for all layers at once, into the same bytes as layer by layer."""

import itertools
import unittest
from types import SimpleNamespace

import torch
from torch.overrides import TorchFunctionMode
from weft_kv.settings import Settings
from weft_kv.vllm.internals.layers import Layer
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import RankPlan, Run
from weft_kv.vllm.worker.pages import Pages

SIZES = {"L": 80, "B": 14, "H": 2, "N": 3, "C": 4}
SAVED = Transfer(0, [b""] * 3, {0: [13, 2, 7, 1, 9, 4], 1: [3, 12, 5, 6, 11, 8]})
LOADED = Transfer(0, [b""] * 3, {0: [0, 3, 4, 13, 1, 2], 1: [0, 0, 0, 9, 8, 7]})


class Calls(TorchFunctionMode):
    count = 0

    def __torch_function__(self, function, _types, args=(), kwargs=None):
        self.count += function.__name__ not in {"__get__", "__len__"}
        return function(*args, **kwargs or {})


def cache(layout: str, dtype: torch.dtype, padding: int) -> torch.Tensor:
    """Return a cache in the order of `SIZES`, whose memory is in that of `layout`."""
    shape = [SIZES[name] + padding for name in layout]
    memory = torch.randint(100, shape, generator=torch.Generator().manual_seed(0)).to(dtype)
    return memory[(slice(padding, None),) * len(shape)].permute([layout.index(name) for name in SIZES])


def round_trip(layers: list[torch.Tensor], rows: int, found: int) -> tuple[list[bytes], int]:
    """Save blocks, and load so many into other pages. Returns their bytes, and the calls of torch."""
    views = {Layer(f"l{at}", at % 2, view[0].nbytes): view for at, view in enumerate(layers)}
    block = tuple(Run(layer, range(2)) for layer in views)
    plan = RankPlan(sum(run.size for run in block), ({None: block},))
    pages, stored = Pages(views, plan, Settings(staging_bytes=rows * plan.slot_bytes)), []

    def store(_hashes, batch):
        stored.extend(batch.copy())
        return SimpleNamespace(refused=0)

    def copy_into(batch, first, count):
        there = stored[first : min(found, first + count)]
        for row, content in zip(batch, there, strict=False):
            row[:] = content
        return len(there)

    with Calls() as calls:
        list(pages.store(SimpleNamespace(store=store), SAVED.hashes, SAVED, None))
        assert sum(pages.load(SimpleNamespace(copy_into=copy_into), LOADED, None)) == found
    return [row.tobytes() for row in stored], calls.count


class AlikePages(unittest.TestCase):
    def test_layers_in_one_allocation_are_copied_like_separate_ones_with_a_fraction_of_the_calls(self):
        layouts, types = ("LBHNC", "BLHNC", "LBNHC", "BHLNC"), (torch.bfloat16, torch.float8_e4m3fn)
        for layout, dtype, padding, (rows, found) in itertools.product(layouts, types, (0, 1), ((3, 3), (2, 3), (2, 2))):
            with self.subTest(layout=layout, dtype=dtype, padding=padding, rows=rows, found=found):
                together = cache(layout, dtype, padding)
                apart = [layer.clone() for layer in together]
                (stored, calls), (expected, each) = (round_trip(list(layers), rows, found) for layers in (together, apart))
                self.assertEqual(stored, expected)
                self.assertTrue(together.float().equal(torch.stack(apart).float()))
                self.assertLess(calls, each / 20)
