"""The checksum of tensors sees every bit, also as a GPU computes it; and settings are described safely."""

import random
import unittest
from types import SimpleNamespace
from unittest import mock

import forked  # noqa: F401 - keeps torch from starting threads

# isort: split

import torch
from weft_kv import checksum, identity
from weft_kv.deviation import deviation, tolerance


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
        self.assertNotIn("hunter2", str(identity.shown(settings)))


class Deviation(unittest.TestCase):
    def test_rounding_to_eight_bits_is_within_the_tolerance_and_other_numbers_are_not(self):
        ours, others = torch.randn((2, 4, 4096), generator=torch.manual_seed(0))
        stored, near, far = (one.to(torch.float8_e4m3fn).view(torch.uint8) for one in (ours, ours + 0.2 * others, others))
        limit = tolerance(torch.uint8, quantised=False)
        self.assertLess(deviation(near, stored, torch.uint8), limit / 2)
        self.assertGreater(deviation(far, stored, torch.uint8), limit * 2)
