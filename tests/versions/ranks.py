"""Ranks with a KV cache of any shape, planned and allocated by vLLM itself, all in this process.

A full page has bytes that depend on its layer, its rank's shard, and all tokens up to its end. A request's first step checks
every page that a model would read.
"""

import copy
import zlib

import torch
from vllm.v1 import kv_cache_interface as interface
from vllm.v1.core import single_type_kv_cache_manager as managers
from vllm.v1.worker.utils import allocate_kv_cache

from engine import InThisProcess, Worker
from shapes import Layer, Shape

NOISE = torch.randint(256, (4 << 20,), dtype=torch.uint8, generator=torch.Generator().manual_seed(0)) & 0xBF
"""Finite numbers of any type: none has the highest bit of its exponent."""


def declare(layer: Layer, page_tokens: int, speculative: int):
    """Return a layer as this version of vLLM declares it."""
    spec = {"block_size": page_tokens} | layer.spec
    has_managers = not hasattr(interface, "FullAttentionSpec")
    if layer.kind == "state":
        spec["dtypes"] = tuple(getattr(torch, name) for name in spec["dtypes"])
        fields = (managers.MambaManager.Params if has_managers else interface.MambaSpec).__dataclass_fields__
        known = {"mamba_cache_mode": "align", "enable_prefix_caching": True, "num_speculative_blocks": speculative}
        rule = {name: value for name, value in known.items() if name in fields}
        if has_managers:
            return managers.MambaManager.layer_config(interface.MambaSpec(**spec), **rule)
        return interface.MambaSpec(**spec, **rule)
    spec["dtype"] = getattr(torch, spec["dtype"])
    rule = ({"sliding_window": layer.window} if layer.window else {}) | ({"bounded_replay": True} if layer.is_replayed else {})
    if has_managers:
        kind = interface.MLAAttentionSpec if layer.kind == "latent" else interface.AttentionSpec
        return (managers.SlidingWindowManager if layer.window else managers.FullAttentionManager).layer_config(
            kind(**spec), **rule
        )
    kinds = ("MLAAttentionSpec", "SlidingWindowMLASpec") if layer.kind == "latent" else ("FullAttentionSpec", "SlidingWindowSpec")
    return getattr(interface, kinds[layer.window > 0])(**spec, **rule)


class Rank(Worker):
    def __init__(self, config, shape: Shape, rank: int, socket: str) -> None:
        config = copy.copy(config)
        config.parallel_config, config.kv_transfer_config = copy.deepcopy((config.parallel_config, config.kv_transfer_config))
        config.parallel_config.rank = rank
        config.kv_transfer_config.kv_connector_extra_config["socket"] = socket
        super().__init__(config, 0)
        self.shape = shape
        self.width, stages = config.parallel_config.tensor_parallel_size, config.parallel_config.pipeline_parallel_size
        stage, self.position = divmod(rank, self.width)
        own = [at for at in range(len(shape.layers)) if at * stages // len(shape.layers) == stage]
        self.layers = {f"model.layers.{at}.attn": shape.layers[at] for at in own}
        self.begun: set[str] = set()

    def get_kv_cache_spec(self):
        return {
            name: declare(one, self.shape.page_tokens, self.config.num_speculative_tokens) for name, one in self.layers.items()
        }

    get_kv_cache_layer_configs = get_kv_cache_spec

    def get_supported_kv_cache_layouts(self):
        return ["BLHNC"] if any("alignment" in layer.spec for layer in self.shape.layers) else ["LBNHC", "BLHNC"]

    def determine_available_memory(self) -> int:
        return 1 << 32

    def allocate(self, declared) -> dict:
        return allocate_kv_cache(declared, torch.device("cpu"), self.config.cache_config.get_resolved_kv_cache_layout())

    def compute(self, name: str, first: int, count: int) -> list[int]:
        cache = self.core.scheduler.kv_cache_manager
        tokens, end = list(self.core.scheduler.requests[name].all_token_ids), first + count
        for names, table, manager in zip(
            self.groups, cache.get_block_ids(name), cache.coordinator.single_type_managers, strict=True
        ):
            size = manager.block_size
            for key in names:
                layer, pages = self.layers[key], self.caches[key].view(torch.uint8)
                if layer.is_replayed:
                    continue
                reach = 1 if layer.kind == "state" else layer.window - 1 if layer.window else first
                for at in () if name in self.begun else range(max(0, first - reach) // size, first // size):
                    is_right = pages[table[at]].equal(self.content(key, tokens, (at + 1) * size))
                    self.read["right" if is_right else "wrong"] += 1
                for at in range((end - 1 if layer.kind == "state" else first) // size, -(-end // size)):
                    pages[table[at]] = self.content(key, tokens, min(end, (at + 1) * size))
        self.begun.add(name)
        return [sum(tokens) % 500] if end == len(tokens) else []

    def content(self, key: str, tokens: list[int], end: int) -> torch.Tensor:
        layer, page = self.layers[key], self.caches[key].view(torch.uint8)[0]
        shard = self.position * min(layer.shards, self.width) // self.width
        start = zlib.crc32(f"{key} {shard} {hash(tuple(tokens[: end + layer.is_draft]))}".encode()) % (len(NOISE) - page.numel())
        return NOISE[start : start + page.numel()].view(page.shape)


def executor(shape: Shape, sockets: list[str]) -> type:
    """Return an executor that spreads its ranks evenly over the nodes behind these sockets, and does not tell vLLM."""

    class Ranks(InThisProcess):
        supports_pp = True

        def _init_executor(self) -> None:
            config, count = self.vllm_config, self.vllm_config.parallel_config.world_size
            if hasattr(config.cache_config, "mamba_cache_mode") and any(layer.kind == "state" for layer in shape.layers):
                config.cache_config.mamba_cache_mode = "align"
            self.workers = [Rank(config, shape, rank, sockets[rank * len(sockets) // count]) for rank in range(count)]

    return Ranks
