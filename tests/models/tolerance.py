"""Measures how far recomputed KV deviates from stored KV: honestly, and after faults. Also what the identity adds to a start.

Run by `make measurements`. It downloads a real model of 135 million parameters.
"""

import re
import statistics
import time
from pathlib import Path
from unittest import mock

from huggingface_hub import snapshot_download

from fleet import Fleet, ids
from forked import generate
from situations import SCALED
from test_verification import other_kernels, without_identity

# isort: split

from weft_kv.deviation import TOLERANCE

REAL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TEXT = (Path(__file__).parents[2] / "LICENSE").read_text()
OTHER_BATCHES = {"max_num_seqs": 3, "max_num_batched_tokens": 107}
DEVIATIONS: list[float] = []


def recording() -> None:
    without_identity()
    mock.patch("weft_kv.verification.Verifier.record", lambda _, __, found, **___: DEVIATIONS.append(found.deviation)).start()


def recorded(_llm) -> list[float]:
    return DEVIATIONS


class Tolerance(Fleet):
    def model(self, name: str) -> Path:
        return Path(snapshot_download(name, allow_patterns=["*.json", "*.safetensors"])) if name == REAL else super().model(name)

    def compare(self, model: str, prompts: list, label: str, prepare=recording, **settings) -> list[float]:
        engine = self.engine(model, weft={"verify_share": 1, "revision": model}, prepare=prepare, **settings)
        engine.call(generate, prompts[::-1], tokens=1)
        found = engine.call(recorded)
        engine.stop()
        print(f"| {model} | {label} | {len(found)} | {min(found):.3f} | {statistics.median(found):.3f} | {max(found):.3f} |")
        return found

    def test_deviations(self):
        print("\n| model | recomputed with | comparisons | least | median | most |")
        for model in ("llama", "gpt_oss", "qwen3_next", REAL):
            prompts = [ids(seed, 200) for seed in range(100)]
            if model == REAL:
                prompts = [{"prompt": TEXT[at : at + 800]} for at in range(0, 6400, 800)]
            first = self.engine(model, weft={"revision": model}, prepare=recording)
            first.call(generate, prompts, tokens=1)
            honest = self.compare(model, prompts, "other batches and chunks", **OTHER_BATCHES)
            honest += self.compare(
                model, prompts, "these, and other kernels", lambda: (other_kernels(), recording()), **OTHER_BATCHES
            )
            faulty = self.compare(model, prompts[:3], "dummy weights", load_format="dummy")
            if model in ("llama", REAL):
                faulty += self.compare(model, prompts[:3], "another rotary embedding", hf_overrides=SCALED)
            with self.subTest(model):
                self.assertLess(2 * max(honest), TOLERANCE)
                self.assertGreater(min(faulty), TOLERANCE)
            self.doCleanups()

    def test_start(self):
        """The import of vLLM is not part of this start, so the share is an upper bound."""

        def timing():
            from weft_kv import checksum  # noqa: PLC0415

            def timed(tensors, original=checksum.of_tensors):
                begun = time.perf_counter()
                result = original(tensors)
                print(f"checksum took {time.perf_counter() - begun:f}", flush=True)
                return result

            checksum.of_tensors = timed

        self.model(REAL)
        begun = time.perf_counter()
        log = self.engine(REAL, prepare=timing).log.read_text()
        whole = time.perf_counter() - begun
        spent = [float(seconds) for seconds in re.findall(r"checksum took (\S+)", log)]
        self.assertTrue(spent)
        print(f"\nchecksums of {REAL}: {sum(spent):.2f} s of a start of {whole:.1f} s after the import of vLLM")
