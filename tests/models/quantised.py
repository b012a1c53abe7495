"""Measures honest deviations of KV with activations of 8 and 4 bits, for which vLLM has no kernels on a CPU.

Run by `make measurements`. It rounds in software, and downloads two trained models, 3 GB in all.
"""

import unittest
from pathlib import Path

import torch
from torch.nn.functional import linear
from torch.overrides import TorchFunctionMode
from transformers import AutoModel, AutoTokenizer
from weft_kv.deviation import E2M1, deviation, tolerance

MODELS = ("HuggingFaceTB/SmolLM2-135M-Instruct", "ibm-granite/granite-3.1-1b-a400m-instruct")
TEXT = (Path(__file__).parents[2] / "LICENSE").read_text()
FP8 = torch.float8_e4m3fn
ROUTER_OUTPUTS_MAX = 64
"""A layer with no more outputs chooses experts. Checkpoints do not quantise it."""


def scaled(numbers, group: int, largest: float, rounded):
    groups = numbers.unflatten(-1, (-1, group))
    scales = groups.abs().amax(-1, keepdim=True).clamp(min=1e-12) / largest
    return (rounded(groups / scales) * scales).flatten(-2)


def to_fp4(numbers):
    magnitudes = torch.tensor(E2M1)
    return magnitudes[(numbers.abs()[..., None] - magnitudes).abs().argmin(-1)].copysign(numbers)


ACTIVATIONS = {
    16: lambda numbers: numbers,
    8: lambda numbers: scaled(numbers, numbers.shape[-1], torch.finfo(FP8).max, lambda small: small.to(FP8).float()),
    4: lambda numbers: scaled(numbers, 16, max(E2M1), to_fp4),
}


class Kernels(TorchFunctionMode):
    """Products of rounded activations, which are summed from so many rounded parts."""

    def __init__(self, bits: int, parts: int):
        self.bits, self.parts = bits, parts

    def __torch_function__(self, function, types, args=(), kwargs=None):
        if function is not linear:
            return function(*args, **kwargs or {})
        inputs, weight = args[0].float(), args[1].float()
        inputs = ACTIVATIONS[self.bits if len(weight) > ROUTER_OUTPUTS_MAX else 16](inputs)
        parts = zip(inputs.chunk(self.parts, -1), weight.chunk(self.parts, -1), strict=True)
        return sum(linear(*part).bfloat16() for part in parts)


@torch.inference_mode()
def pages(model, tokens, bits: int, parts: int):
    """A row for each layer, KV head and block of 64 tokens."""
    with Kernels(bits, parts):
        layers = model(input_ids=tokens, use_cache=True).past_key_values.layers
    both = torch.cat([torch.cat([layer.keys, layer.values], -1) for layer in layers])
    return both.reshape(-1, 64 * both.shape[-1])


class Quantised(unittest.TestCase):
    def test_deviations(self):
        print("\n| model | bits of activations | KV | worst honest | tolerance |")
        for name in MODELS:
            model = AutoModel.from_pretrained(name, dtype=torch.bfloat16, experts_implementation="eager")
            tokens = AutoTokenizer.from_pretrained(name)(TEXT, return_tensors="pt").input_ids[:, :512]
            for bits in ACTIVATIONS:
                one, other = (pages(model, tokens, bits, parts) for parts in (1, 2))
                for kind in (torch.bfloat16, FP8):
                    found = deviation(one.to(kind).view(torch.uint8), other.to(kind).view(torch.uint8), kind)
                    allowed = tolerance(kind, quantised=bits < 16, four_bits=bits == 4)
                    print(f"| {name} | {bits} | {kind} | {found:.2f} | {allowed} |", flush=True)
                    self.assertLess(found, allowed)
