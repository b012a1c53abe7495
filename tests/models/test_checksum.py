"""The checksum of tensors sees every bit, also as a GPU computes it; and settings are described safely."""

import math
import random
import unittest
from types import SimpleNamespace
from unittest import mock

import forked  # noqa: F401 - keeps torch from starting threads

# isort: split

import torch
from weft_kv import checksum, identity, verdicts
from weft_kv.deviation import Nvfp4, ScaledLatent, deviation, deviations, tolerance
from weft_kv.experts import MovableExperts
from weft_kv.finite import KNOWN
from weft_kv.vllm.internals import loaded


class Checksum(unittest.TestCase):
    def test_any_bit_of_any_view_counts(self):
        chance = random.Random(0)
        memory = torch.randint(256, (3000, 3001), dtype=torch.uint8, generator=torch.manual_seed(0))
        for sums in (checksum._on_host, checksum._on_device):  # noqa: SLF001
            self.enterContext(mock.patch.object(checksum, "_on_host", sums))
            for view in (memory, memory.T, memory[1:, 1:2001], memory[1], memory[:, 7], memory[2, 3]):
                seen = {checksum.of_tensors([("w", view)]) for _ in range(2)}
                for _ in range(3):
                    view[tuple(chance.randrange(size) for size in view.shape)] += 1 << chance.randrange(6)
                    seen.add(checksum.of_tensors([("w", view)]))
                self.assertEqual(len(seen), 4)
            self.assertNotEqual(*(checksum.of_tensors([("w", one)]) for one in (memory[0], memory[0].flip(0))))


class Settings(unittest.TestCase):
    def test_unknown_settings_count_and_credentials_are_not_shown(self):
        config = SimpleNamespace(port=1, new={"api_key": "hunter2", "url": "s3://me:hunter2@host", "sizes": {2, 1}}, unset=None)
        config.itself = config
        settings = identity.describe(config, identity.HarmlessSettings({"only an address": "port"}))
        self.assertEqual(settings, {"new.api_key": "hunter2", "new.url": "s3://me:hunter2@host", "new.sizes": "[1, 2]"})
        self.assertNotIn("hunter2", str(identity.printable(settings)))


class Experts(unittest.TestCase):
    def test_they_may_move_between_ranks_but_not_change(self):
        everywhere, norm = torch.randn((8, 4, 4), generator=torch.manual_seed(0)), torch.ones(4)

        def weights(experts, norm=norm):
            return [("experts", experts), ("norm", norm)], {"layer": [experts]}

        ranks = [MovableExperts(*weights(half), "whole") for half in everywhere.chunk(2)]
        are_only_moved = lambda *now: ranks[0].are_only_moved(*now, lambda: ranks[0].own + ranks[1].own)  # noqa: E731
        moved = everywhere[[6, 0, 0, 3]]
        self.assertTrue(are_only_moved(*weights(moved)))
        self.assertFalse(are_only_moved(*weights(moved, 2 * norm)))
        moved[1, 2, 3] += 1
        self.assertFalse(are_only_moved(*weights(moved)))

    def test_a_rank_of_vllm_keeps_its_checksum_only_if_it_balances_experts(self):
        for is_balanced in (True, False):
            model = torch.nn.Module()
            model.experts = torch.nn.Parameter(torch.randn((4, 4, 4), generator=torch.manual_seed(0)))
            model.get_expert_weights = lambda model=model: [model.experts.data.view(4, -1)]
            config = SimpleNamespace(speculative_config=None, parallel_config=SimpleNamespace(enable_eplb=is_balanced))
            worker = SimpleNamespace(vllm_config=config, get_model=lambda model=model: model)
            started = loaded.weights_checksum(worker)
            model.experts.data.copy_(model.experts.data[[1, 0, 2, 2]])
            self.assertEqual(loaded.weights_checksum(worker) == started, is_balanced)
            model.experts.data[0] *= 2
            self.assertNotEqual(loaded.weights_checksum(worker), started)


def as_bytes(numbers, dtype):
    return numbers.to(dtype).view(torch.uint8)


class Deviation(unittest.TestCase):
    def test_rounding_is_within_the_tolerance_and_halved_other_or_lost_numbers_are_not(self):
        ours, others = torch.randn((2, 4, 4096), generator=torch.manual_seed(0))
        lost = ours.clone()
        lost[2, 7] = math.nan
        for kind in (torch.bfloat16, torch.float8_e4m3fn, torch.float8_e4m3fnuz, torch.float8_e5m2):
            stored, limit = as_bytes(ours, kind), tolerance(kind, quantised=False)
            self.assertLess(deviation(as_bytes(ours + 0.1 * others, kind), stored, kind), limit / 2)
            for wrong in (ours / 2, others, lost):
                self.assertGreater(deviation(stored, as_bytes(wrong, kind), kind), 1.5 * limit)

    def test_numbers_of_each_type_are_read_as_torch_reads_them(self):
        scales = torch.tensor([1e-5, 4e-3, 1, 40])[:, None]
        numbers = torch.randn((2, 4, 1001), generator=torch.manual_seed(0)) * scales
        for kind in (getattr(torch, name) for name in KNOWN):
            ours, theirs = numbers.to(kind).double()
            expected = (2 * (ours - theirs).abs().sum(1) / (ours.abs() + theirs.abs()).sum(1)).nan_to_num(0)
            torch.testing.assert_close(deviations(*as_bytes(numbers, kind), kind), expected.tolist())

    def test_the_scales_of_packed_formats_count(self):
        data = torch.randint(64, (2, 512), dtype=torch.uint8, generator=torch.manual_seed(0))
        latent = lambda scale: torch.cat([data, as_bytes(torch.full((2, 4), scale), torch.float32), 0 * data[:, :128]], 1)  # noqa: E731
        nvfp4 = lambda scale: torch.cat([data, as_bytes(torch.full((2, 64), scale), torch.float8_e4m3fn)] * 2, 1)  # noqa: E731
        for rows, kind in ((latent, ScaledLatent()), (nvfp4, Nvfp4(2 * 576))):
            self.assertAlmostEqual(deviation(rows(1.0), rows(0.5), kind), 2 / 3)
            self.assertLess(tolerance(kind, quantised=True), 2 / 3)


class Detours(unittest.TestCase):
    def test_they_are_those_of_the_node(self):
        """The same vector is in node/tests/node/healing.rs."""
        self.assertEqual(verdicts.detour(bytes([7] * 32))[:8].hex(), "675e95dfc862ff5a")
