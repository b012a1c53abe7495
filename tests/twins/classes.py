"""A twin that is made of vLLM's classes, as in tests/versions.

A page is filled with a checksum of all that its KV would depend on: weights, adapter, image, tokens, layer and rank. Each step
checks every page that a model would read. Outputs pass vLLM's `OutputProcessor`, with logprobs that differ for each request.
"""

import copy
import inspect
import time
import zlib
from collections import Counter, OrderedDict
from pathlib import Path
from types import SimpleNamespace

from engine import BLOCK, Engine, InThisProcess, Worker

# isort: split

import numpy as np
import torch
from ranks import declare
from shapes import Layer, attention
from vllm.lora.request import LoRARequest
from vllm.multimodal.inputs import MultiModalFeatureSpec, MultiModalKwargsItem, PlaceholderRange
from vllm.sampling_params import RequestOutputKind, SamplingParams
from vllm.v1.core.encoder_cache_manager import EncoderCacheManager
from vllm.v1.engine import EngineCoreRequest
from vllm.v1.engine.output_processor import OutputProcessor
from vllm.v1.outputs import LogprobsLists
from vllm.v1.request import Request
from vllm.v1.worker.utils import allocate_kv_cache

import scenario
from meter import Meter
from stream import STREAM

FULL, WINDOW = attention(2, 4, "float32"), attention(2, 4, "float32", window=96)
STATE = Layer("state", {"shapes": ((8, 16), (8, 16)), "dtypes": ("float32", "float32")})
LAYERS = {"full": [FULL, FULL], "window": [WINDOW, FULL], "recurrent": [STATE, FULL]}
IMAGE_TOKENS = 40


class Adapter:
    def __init__(self, path: str) -> None:
        self.content = path


class Rank(Worker):
    def __init__(self, config, layers: list[Layer], rank: int) -> None:
        config = copy.copy(config)
        config.parallel_config = copy.copy(config.parallel_config)
        config.parallel_config.rank = self.rank = rank
        super().__init__(config, 0)
        self.layers = {f"model.layers.{at}.attn": layer for at, layer in enumerate(layers)}
        self.costs: Counter[str] = Counter()
        self.sampled: dict[str, int] = {}
        """The last token of each request, which a scheduler that is a step ahead does not know yet."""
        self.adapters: OrderedDict[int, Adapter] = OrderedDict()
        manager = SimpleNamespace(list_adapters=lambda: self.adapters)
        self.model_runner = SimpleNamespace(lora_manager=SimpleNamespace(_adapter_manager=manager))

    def get_kv_cache_spec(self):
        return {name: declare(layer, BLOCK, 0) for name, layer in self.layers.items()}

    get_kv_cache_layer_configs = get_kv_cache_spec

    def allocate(self, declared) -> dict:
        caches = allocate_kv_cache(declared, torch.device("cpu"), self.config.cache_config.get_resolved_kv_cache_layout())
        self.pages = {name: cache.view(torch.int32).view(len(cache), -1).numpy() for name, cache in caches.items()}
        return caches

    def sleep(self, **arguments) -> None:
        super().sleep(**arguments)
        for pages in self.pages.values():
            STREAM.queue(pages.fill, 0)

    def add_lora(self, lora: LoRARequest) -> None:
        """As vLLM's `LRUCacheWorkerLoRAManager`."""
        if lora.lora_int_id not in self.adapters:
            self.costs["adapter_reads"] += self.rank == 0
            self.adapters[lora.lora_int_id] = Adapter(lora.lora_path)
        self.adapters.move_to_end(lora.lora_int_id)
        if len(self.adapters) > self.config.lora_config.max_cpu_loras:
            self.adapters.popitem(last=False)

    def execute_model(self, step):
        for name in (*step.preempted_req_ids, *step.finished_req_ids):
            self.sums.pop(name, None)
        output = super().execute_model(step)
        if output.req_ids:
            tokens = np.array([[self.sampled[name]] * 2 for name in output.req_ids])
            logprobs = np.array([[-float(zlib.crc32(name.encode()) >> 16)] * 2 for name in output.req_ids])
            output.logprobs = LogprobsLists(tokens, logprobs, np.ones(len(tokens), dtype=int))
        return output

    def compute(self, name: str, first: int, count: int) -> list[int]:
        request, end = self.core.scheduler.requests[name], first + count
        if request.lora_request:
            self.add_lora(request.lora_request)
        sums = self.checksums(request, end)
        for names, table in zip(self.groups, self.core.scheduler.kv_cache_manager.get_block_ids(name), strict=True):
            for key in names:
                layer, pages, salt = self.layers[key], self.pages[key], zlib.crc32(f"{key} {self.rank}".encode()) >> 2
                reach = 1 if layer.kind == "state" else layer.window - 1 if layer.window else first
                read = range(max(0, first - reach) // BLOCK, -(-first // BLOCK))
                expected = np.array([sums[min(first, (at + 1) * BLOCK)] ^ salt for at in read])
                STREAM.queue(self.check, pages, table[read.start : read.stop], expected)
                for at in range((end - 1 if layer.kind == "state" else first) // BLOCK, -(-end // BLOCK)):
                    STREAM.queue(pages[table[at]].fill, sums[min(end, (at + 1) * BLOCK)] ^ salt)
        self.sampled[name] = sums[end] % 500
        return [self.sampled[name]] if end >= request.num_tokens else []

    def check(self, pages, numbers: list[int], expected) -> None:
        self.costs["wrong_pages"] += int((pages[numbers] != expected[:, None]).any(1).sum())

    def checksums(self, request: Request, end: int) -> list[int]:
        """Return the checksum of each prefix of a request, by its length. With more than 30 bits, some would be NaN."""
        origin = (
            self.weights,
            request.lora_request and request.lora_request.lora_path,
            [one.mm_hash for one in request.mm_features],
        )
        sums = self.sums.setdefault(request.request_id, [zlib.crc32(repr(origin).encode()) >> 2])
        tokens = request.all_token_ids[len(sums) - 1 : end]
        for token in [*tokens, self.sampled[request.request_id]] if end > request.num_tokens else tokens:
            sums.append(zlib.crc32(token.to_bytes(4, "little"), sums[-1]) >> 2)
        return sums


def executor(kind: str) -> type:
    class Ranks(InThisProcess):
        def _init_executor(self) -> None:
            config = self.vllm_config
            if kind == "recurrent" and hasattr(config.cache_config, "mamba_cache_mode"):
                config.cache_config.mamba_cache_mode = "align"
            self.workers = [Rank(config, LAYERS[kind], rank) for rank in range(config.parallel_config.world_size)]

    return Ranks


def image(number: int) -> MultiModalFeatureSpec:
    pixels = MultiModalKwargsItem.dummy(number)
    for element in pixels.values():
        element.data.fill_(number)
    name = f"image-{number}"
    return MultiModalFeatureSpec(pixels, "image", name, PlaceholderRange(0, IMAGE_TOKENS), mm_hash=name)


class ClassesTwin:
    """An engine for `player.Player`."""

    def __init__(self, model: Path, transfer: dict | None, kind: str, settings: dict) -> None:
        self.engine = Engine(model, transfer, executor=executor(kind), **settings)
        self.api = self.engine.core
        self._meter = Meter(self.api.scheduler)
        stats = next(name for name in inspect.signature(OutputProcessor).parameters if name.endswith("_stats"))
        self._frontend = OutputProcessor(None, **{stats: False})
        self._children: dict[str, list[str]] = {}
        for rank in self.engine.workers:
            rank.costs = self._meter.costs
        # As for a model with an encoder.
        self.api.scheduler.max_num_encoder_input_tokens = 4096
        self.api.scheduler.encoder_cache_manager = EncoderCacheManager(4096)

    def add(self, request: scenario.Request) -> None:
        """vLLM's frontend makes a request of each of `n` responses."""
        usual = {"ignore_eos": True, "detokenize": False, "logprobs": 1, "output_kind": RequestOutputKind.DELTA}
        params = SamplingParams(max_tokens=request.max_tokens, temperature=0.0, **usual)
        lora = LoRARequest(f"a{request.adapter}", request.adapter, f"adapter-{request.adapter}") if request.adapter else None
        self._children[request.name] = [f"{request.name} {index}" for index in range(request.n)]
        for name in self._children[request.name]:
            images = [image(request.image)] if request.image else []
            prompt = [3] * IMAGE_TOKENS * len(images) + list(request.prompt)
            given = {"prompt_token_ids": prompt, "sampling_params": params, "mm_features": images, "lora_request": lora}
            unused = dict.fromkeys(["pooling_params", "cache_salt", "data_parallel_rank"])
            sent = EngineCoreRequest(request_id=name, external_req_id=name, arrival_time=time.time(), **given, **unused)
            self._frontend.add_request(sent, None)
            self.api.add_request(*self.api.preprocess_add_request(sent))

    def step(self):
        outputs, has_computed = self.api.step_fn()
        if not has_computed:
            # As vLLM's server does.
            time.sleep(0.001)
        for batch in (outputs or {}).values():
            packed = {"packed_logprobs": batch.packed_logprobs} if hasattr(batch, "packed_logprobs") else {}
            for output in self._frontend.process_outputs(batch.outputs, **packed).request_outputs:
                name, index = output.request_id.split()
                (response,) = output.outputs
                for token, best in zip(response.token_ids, response.logprobs or (), strict=True):
                    logprobs = {other: one.logprob for other, one in best.items()}
                    yield (name, int(index)), (token, logprobs, response.finish_reason), False

    def abort(self, names: list[str]) -> None:
        self.api.abort_requests([child for name in names for child in self._children[name]])

    def load_weights(self, weights: int) -> None:
        for rank in self.engine.workers:
            rank.weights = weights

    def unload_adapters(self) -> None:
        for rank in self.engine.workers:
            rank.adapters.clear()

    def take_costs(self) -> Counter[str]:
        STREAM.synchronize()
        return self._meter.take()
