"""Verification finds wrong blocks without the help of an identity, and raises no false alarm."""

from unittest import mock

from processes import await_that, connector, tier

from fleet import Fleet, ids
from forked import generate
from situations import Situations

# isort: split

import importlib

import torch

MATCHES, MISMATCHES = (f'weft_node_verifications_total{{result="{result}"}}' for result in ("match", "mismatch"))


def without_identity() -> None:
    """Have weft know settings, weights, adapters and media only as far as vLLM names them."""
    for name, blind in {
        "identity.configuration.settings_of": lambda _: {},
        "identity.configuration.former_settings_of": lambda _: {},
        "internals.loaded.former_weights_checksum": lambda _: "",
        "internals.loaded.weights_checksum": lambda _: "",
        "internals.loaded.adapter_checksums": lambda _, wanted: {one.lora_int_id: one.lora_name for one in wanted},
        "internals.media.digest_of": lambda feature: feature.identifier,
    }.items():
        mock.patch(f"weft_kv.vllm.{name}", blind).start()


def other_kernels() -> None:
    """Multiply matrices in two halves and add them, as tensor parallelism and the split kernels of GPUs round."""

    original = importlib.import_module("vllm.model_executor.layers.utils").dispatch_cpu_unquantized_gemm

    def dispatch(layer, **more):
        if layer.weight.ndim != 2:
            # On some CPUs this repacks the weights of convolutions, whose kernel relies on that.
            original(layer, **more)

        def linear(x, weight, bias):
            halves = zip(x.chunk(2, -1), weight.chunk(2, -1), (bias, None), strict=True)
            return sum(torch.nn.functional.linear(*half) for half in halves)

        layer.cpu_linear = linear

    mock.patch("vllm.model_executor.layers.utils.dispatch_cpu_unquantized_gemm", dispatch).start()
    # These weights are not repacked, so they have another checksum.
    without_identity()


class Faults(Situations, Fleet):
    def engine(self, *args, share=1, **settings):
        return super().engine(*args, weft={"verify_share": share}, prepare=without_identity, **settings)

    def differs(self, engine, prompt, setting=None, **more):  # noqa: ARG002
        mismatches = self.counter(MISMATCHES)
        self.assertEqual(engine.ask_anew(prompt, **more), engine.compute(prompt, **more))
        self.assertIn("stored KV deviates", engine.log.read_text())
        await_that("the node counts it", mismatches)

    def test_by_default_an_engine_soon_replaces_wrong_blocks(self):
        self.engine(load_format="dummy").ask(ids(1))
        two = self.engine(share=None)
        responses = [two.ask_anew(ids(1)) for _ in range(12)]
        self.assertEqual([one.cached for one in responses[:8]], [384] * 8, "no request pays for the check")
        self.assertEqual(responses[-2:], [two.compute(ids(1))._replace(cached=384)] * 2)
        self.await_shown("doctor", "stored KV deviates")
        self.assertNotEqual(self.weft("doctor").returncode, 0)


class Honest(Fleet):
    def test_a_thousand_comparisons_with_other_batches_chunks_and_kernels_raise_no_alarm(self):
        mismatches = self.counter(MISMATCHES)
        for model, how in (("llama", connector), ("gpt_oss", connector), ("qwen3_next", connector), ("llama", tier)):
            matches, one = self.counter(MATCHES), self.engine(model, how, prepare=without_identity)
            two = self.engine(
                model, how, weft={"verify_share": 1}, prepare=other_kernels, max_num_seqs=3, max_num_batched_tokens=107
            )
            for batch in range(40):
                prompts = [ids(f"{batch} {number}", 100 + number) for number in range(32)]
                one.call(generate, prompts, tokens=1)
                two.call(generate, prompts[::-1], tokens=1)
                if matches() >= 250:
                    break
            self.assertNotIn("deviates", two.log.read_text())
            self.assertGreaterEqual(matches(), 250, model)
            self.doCleanups()
        self.assertEqual(mismatches(), 0)

    def test_it_costs_half_a_percent_of_what_is_loaded(self):
        one, verified = self.engine(weft={"verify_share": None}, enable_prefix_caching=False), self.counter(MATCHES)
        computed = self.counter("weft_node_verified_tokens_total")
        one.ask(ids(1, 129))
        loaded = sum(response.cached for _ in range(6) for response in one.call(generate, [ids(1, 129)] * 100, tokens=1))
        self.assertEqual(loaded, 600 * 128)
        await_that("there were further ones after the first", lambda: verified() >= 2)
        self.assertLessEqual(computed(), 0.005 * loaded + 64)
