"""How fast an engine computes, as its steps show, or what it looks up and stores."""

import importlib.util
import unittest
from pathlib import Path


def _load(path):
    """Load a file by its path, which needs neither the compiled module nor vLLM."""
    spec = importlib.util.spec_from_file_location(Path(path).stem, Path(__file__).parent.parent / "weft_kv" / path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


speed, misses = _load("vllm/scheduler/speed.py"), _load("misses.py")


class Speed(unittest.TestCase):
    def setUp(self):
        self.now = 100.0
        self.speed = speed.Speed(lambda: self.now)

    def step(self, tokens, seconds):
        self.speed.begins(tokens)
        self.now += seconds
        return self.speed.ends()

    def test_it_follows_what_steps_take(self):
        self.assertAlmostEqual(self.step(1000, 0.1), 10_000)
        self.now += 60
        self.assertAlmostEqual(self.step(1000, 0.1), 10_000, msg="an idle minute does not count")
        for _ in range(100):
            rate = self.step(1000, 0.2)
        self.assertAlmostEqual(rate, 5_000, delta=10)

    def test_steps_that_decode_are_ignored(self):
        self.assertIsNone(self.step(speed.STEP_TOKENS_MIN - 1, 0.1))
        self.assertIsNone(self.speed.ends(), "nor does an end without a beginning")

    def test_steps_that_overlap_are_not_counted_twice(self):
        self.speed.begins(1000)
        rates = []
        for _ in range(5):
            self.speed.begins(1000)
            self.now += 0.1
            rates.append(self.speed.ends())
        for rate in rates:
            self.assertAlmostEqual(rate, 10_000)


class Misses(unittest.TestCase):
    def setUp(self):
        self.now = 100.0
        self.misses = misses.Misses(64, lambda: self.now)

    def after(self, seconds, blocks):
        self.now += seconds
        return self.misses.computed(blocks)

    def test_requests_that_want_the_same_are_measured_by_the_first(self):
        self.misses.missed(range(100))
        self.now += 0.9
        self.misses.missed(range(110))
        self.assertAlmostEqual(self.after(0.1, range(100)), 6400)
        self.assertIsNone(self.after(0.1, range(100)), "stored again")

    def test_what_is_computed_together_is_not_counted_twice(self):
        self.misses.missed(range(100))
        self.after(0.5, range(50))
        self.assertAlmostEqual(self.after(0.5, range(50, 100)), 6400)
        self.now += 60
        self.misses.missed(range(100, 200))
        self.assertAlmostEqual(self.after(1, range(100, 200)), 6400, msg="an idle minute does not count")

    def test_a_request_that_was_aborted_does_not_count(self):
        self.misses.missed(range(100))
        self.now += 600
        self.misses.missed(range(100))
        self.assertAlmostEqual(self.after(1, range(100)), 6400)

    def test_small_stores_are_ignored_and_memory_is_bounded(self):
        self.misses.missed(range(misses.BLOCKS_MAX + 100))
        self.assertIsNone(self.after(1, range(100)), "they are forgotten")
        self.assertIsNone(self.after(1, range(200, 203)))


if __name__ == "__main__":
    unittest.main()
