"""An engine without a model, made of vLLM's own classes: configuration, engine core, scheduler, block pool, and the part of a
worker that calls the connector. It works with the Python files of any version that weft knows, without a compiled part.

Instead of keys and values, a token's place in the KV cache has the number of the weights that computed it, and a checksum of all
tokens up to it. So each step can check everything that a model would read.
"""

import copy
import gc
import inspect
import json
import os
import time
import zlib
from collections import Counter
from concurrent.futures import Future
from functools import partial
from pathlib import Path

os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "VLLM_NO_USAGE_STATS": "1"}
os.environ["HF_HUB_OFFLINE"] = "1"
os.environ.setdefault("VLLM_LOGGING_LEVEL", "ERROR")

import torch
from vllm.distributed.kv_transfer import kv_transfer_state
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.v1 import KVConnectorRole
from vllm.engine.arg_utils import EngineArgs
from vllm.sampling_params import SamplingParams
from vllm.v1 import kv_cache_interface
from vllm.v1.engine.core import EngineCore
from vllm.v1.executor import Executor
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.request import Request
from vllm.v1.worker.gpu.kv_connector import get_kv_connector

# vLLM thaws the heap when an engine stops, and collects it whole, as it does at a start. Tests have thousands of engines, so what
# is imported stays frozen, and they never are.
gc.freeze()
gc.freeze = gc.unfreeze = lambda: None

BLOCK = 16
"""Tokens of an engine's block."""
HEADS, HEAD = 2, 4
NAMES = [f"model.layers.{layer}.self_attn.attn" for layer in range(3)]
"""Of the layers."""
CONFIG = {
    "architectures": ["LlamaForCausalLM"],
    "model_type": "llama",
    "hidden_size": HEADS * HEAD,
    "intermediate_size": 8,
    "num_attention_heads": 2 * HEADS,
    "num_key_value_heads": HEADS,
    "head_dim": HEAD,
    "num_hidden_layers": len(NAMES),
    "vocab_size": 512,
    "max_position_embeddings": 4096,
    "torch_dtype": "float32",
}


def make_model(folder: Path) -> Path:
    """Write what vLLM reads of a model without its weights."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.json").write_text(json.dumps(CONFIG))
    return folder


def layers(window: int) -> dict:
    """Return the layers' KV cache as a version of vLLM describes it. With a ``window``, all layers but the last have it."""
    shape = {"block_size": BLOCK, "num_kv_heads": HEADS, "head_size": HEAD, "dtype": torch.float32}
    windowed = NAMES[:-1] if window else []
    if not hasattr(kv_cache_interface, "FullAttentionSpec"):
        from vllm.v1.core import single_type_kv_cache_manager as managers  # noqa: PLC0415

        spec = kv_cache_interface.AttentionSpec(**shape)
        full = managers.FullAttentionManager.layer_config(spec)
        return {
            name: managers.SlidingWindowManager.layer_config(spec, sliding_window=window) if name in windowed else full
            for name in NAMES
        }
    return {
        name: kv_cache_interface.SlidingWindowSpec(**shape, sliding_window=window)
        if name in windowed
        else kv_cache_interface.FullAttentionSpec(**shape)
        for name in NAMES
    }


def connect(config, declared, caches):
    """Return the part of vLLM's worker that calls the connector. From 0.36 on, it takes further arguments."""
    known = {"vllm_config": config, "kv_cache_config": declared, "kv_caches_dict": caches}
    return get_kv_connector(*map(known.get, inspect.signature(get_kv_connector).parameters))


class Worker:
    """Stands for vLLM's worker: does what the engine core asks of it, and has a KV cache."""

    def __init__(self, config, window: int) -> None:
        self.vllm_config = self.config = config
        self.window = window
        self.weights = 0
        """Number of the weights."""
        self.read: Counter[str] = Counter()
        """Tokens that were read from the KV cache: right ones, and wrong ones."""
        self.sums: dict[str, list[int]] = {}
        """Checksums of the tokens of each request."""
        self.core = None

    def get_model(self) -> torch.nn.Module:
        return torch.nn.ParameterList([torch.tensor(float(self.weights))])

    def get_kv_cache_spec(self):
        return layers(self.window)

    get_kv_cache_layer_configs = get_kv_cache_spec

    def get_supported_kv_cache_layouts(self):
        return ["LBHNC"]

    def set_kv_cache_layout(self, name: str, *_) -> None:
        self.config.cache_config.kv_cache_layout = name

    def determine_available_memory(self) -> int:
        return 64 << 20

    def allocate(self, declared) -> dict:
        shape = (declared.num_blocks, HEADS, BLOCK, 2 * HEAD)
        return {name: torch.zeros(shape) for tensor in declared.kv_cache_tensors for name in tensor.layers}

    def initialize_from_config(self, caches) -> None:
        caches = caches[self.config.parallel_config.rank]
        self.caches = self.allocate(caches)
        self.groups = [list(group.layer_names) for group in caches.kv_cache_groups]
        self.windowed = set(NAMES[:-1]) if self.window else set()
        if self.config.kv_transfer_config is not None:
            agent = KVConnectorFactory.create_connector(self.config, KVConnectorRole.WORKER, caches)
            kv_transfer_state._KV_CONNECTOR_AGENT = agent  # noqa: SLF001 - several engines share this process
        else:
            kv_transfer_state._KV_CONNECTOR_AGENT = None  # noqa: SLF001
        self.connector = connect(self.config, caches, self.caches)

    def compile_or_warm_up_model(self):
        from vllm.v1.worker.worker_base import CompilationTimes  # noqa: PLC0415

        return CompilationTimes(language_model=0.0, encoder=0.0)

    def get_kv_connector_handshake_metadata(self):
        connector = getattr(self.connector, "kv_connector", None)
        metadata = connector and connector.get_handshake_metadata()
        return {(0, 0): metadata} if metadata is not None else None

    def execute_model(self, step) -> ModelRunnerOutput:
        """As vLLM's model runner does, but with checksums."""
        if not step.total_num_scheduled_tokens:
            return self.connector.no_forward(step)
        self.connector.pre_forward(step)
        cached = step.scheduled_cached_reqs
        computed = {new.req_id: new.num_computed_tokens for new in step.scheduled_new_reqs}
        computed |= dict(zip(cached.req_ids, cached.num_computed_tokens, strict=True))
        sampled = {name: self.compute(name, computed[name], count) for name, count in step.num_scheduled_tokens.items()}
        self.connector.finish_forward()
        # From 0.35 on, loads that have ended are reported when the step has, so that those that end meanwhile are, too.
        take_results = getattr(self.connector, "transfer_results_taker", lambda: None)()
        output = ModelRunnerOutput(
            req_ids=list(sampled),
            sampled_token_ids=list(sampled.values()),
            kv_connector_output=self.connector.post_forward(step.finished_req_ids),
            **({"req_id_to_index": {name: at for at, name in enumerate(sampled)}} if OLD_OUTPUT else {}),
        )
        if take_results:
            take_results(output)
        return output

    def compute(self, name: str, first: int, count: int) -> list[int]:
        """Check the KV cache before token ``first`` of a request, and write that of ``count`` tokens from it on."""
        scheduler = self.core.scheduler
        request, tables = scheduler.requests[name], scheduler.kv_cache_manager.get_block_ids(name)
        expected = self.expected(name, list(request.all_token_ids)[: first + count])
        for names, table in zip(self.groups, tables, strict=True):
            where = [(table[at // BLOCK], at % BLOCK) for at in range(first + count)]
            blocks, places = (torch.tensor(numbers) for numbers in zip(*where, strict=True))
            # A layer with a window reads no token before it.
            begin = max(0, first + 1 - self.window) if set(names) <= self.windowed else 0
            for layer in names:
                cache = self.caches[layer].view(torch.int32)
                cache[blocks[first:], :, places[first:]] = expected[first:, None, :]
                found = cache[blocks[begin:first], :, places[begin:first]]
                right = (found == expected[begin:first, None, :]).all(-1).all(-1)
                self.read["right"] += int(right.sum())
                self.read["wrong"] += int((~right).sum())
        return [int(expected[-1, 1]) % 500] if first + count == request.num_tokens else []

    def expected(self, name: str, tokens: list[int]) -> torch.Tensor:
        """Return what the KV cache should have for each token of a request."""
        sums = self.sums.setdefault(name, [])
        for token in tokens[len(sums) :]:
            sums.append(zlib.crc32(token.to_bytes(4, "little"), sums[-1] if sums else 0))
        expected = torch.zeros((len(tokens), 2 * HEAD), dtype=torch.int32)
        expected[:, 0] = self.weights
        # With more bits, some would be NaN.
        expected[:, 1] = torch.tensor(sums[: len(tokens)]) >> 2
        return expected

    def sleep(self, **_) -> None:
        if (connector := getattr(self.connector, "kv_connector", None)) and hasattr(connector, "unregister_kv_caches"):
            connector.unregister_kv_caches()

    def wake_up(self, **_) -> None:
        if (connector := getattr(self.connector, "kv_connector", None)) and hasattr(connector, "restore_kv_caches"):
            connector.restore_kv_caches()

    def shutdown(self) -> None:
        if connector := getattr(self.connector, "kv_connector", None):
            connector.shutdown()

    def __getattr__(self, name: str):
        """Anything else that the engine core asks for needs no answer here."""
        if name.startswith("_"):
            raise AttributeError(name)
        return lambda *_, **__: None


OLD_OUTPUT = "req_id_to_index" in {field.name for field in ModelRunnerOutput.__dataclass_fields__.values() if field.init}


def ready(answer, as_future):
    future = Future()
    future.set_result(answer)
    return future if as_future else answer


class InThisProcess(Executor):
    """Passes the engine core's calls on to its workers."""

    window = 0

    def _init_executor(self) -> None:
        self.workers = [Worker(self.vllm_config, self.window)]

    def collective_rpc(self, method, _timeout=None, args=(), kwargs=None, *, non_block=False, **_):
        calls = [getattr(worker, method) if isinstance(method, str) else partial(method, worker) for worker in self.workers]
        return ready([call(*args, **(kwargs or {})) for call in calls], non_block)

    def execute_model(self, scheduler_output, *, non_block=False):
        # Copies, as between processes: the aggregator changes them, and vLLM's empty output is a constant.
        outputs = [copy.copy(worker.execute_model(scheduler_output)) for worker in self.workers]
        self.output = (
            self.kv_output_aggregator.aggregate(outputs) if len(outputs) > 1 and self.kv_output_aggregator else outputs[0]
        )
        return ready(self.output, non_block)

    def sample_tokens(self, *_, non_block=False):
        """With pipeline parallelism, the engine core takes a step's output from here."""
        return ready(self.output, non_block)

    def check_health(self) -> None:
        pass


class Engine:
    """An engine core, and the requests that it has answered."""

    def __init__(self, model: Path, transfer: dict | None = None, window: int = 0, executor=None, **settings) -> None:
        args = EngineArgs(
            model=str(model),
            skip_tokenizer_init=True,
            load_format="dummy",
            enforce_eager=True,
            kv_transfer_config=transfer,
            **{"block_size": BLOCK, "max_model_len": 1024, "num_gpu_blocks_override": 256, "async_scheduling": False} | settings,
        )
        config = args.create_engine_config()
        executor = executor or type("Executor", (InThisProcess,), {"window": window})
        self.core = EngineCore(config, executor, False)  # noqa: FBT003 - its name changes
        # As in `vllm serve`, whose handshake validates the configuration again.
        config.instance_id = str(time.time_ns())
        self.workers = self.core.model_executor.workers
        self.worker = self.workers[0]
        for worker in self.workers:
            worker.core = self.core
        self.answers: dict[str, list[int]] = {}
        self.cached: dict[str, int] = {}
        self.count = 0
        self.is_stopped = False

    def add(self, prompt: list[int], tokens: int = 4, cache_salt: str | None = None, **sampling) -> str:
        """Add a request. Returns its name."""
        self.count += 1
        name = f"r{self.count}"
        params = SamplingParams(max_tokens=tokens, ignore_eos=True, temperature=0.0, **sampling)
        request = Request(name, prompt, params, None, cache_salt=cache_salt, block_hasher=self.core.request_block_hasher)
        self.answers[name] = []
        self.core.add_request(request)
        return name

    def step(self) -> None:
        """Run one step."""
        outputs, executed = self.core.step_fn()
        if not executed:
            # As vLLM does, so that copies get on.
            time.sleep(0.001)
        for output in (outputs or {}).values():
            # As vLLM's frontend, which ignores requests that it does not know.
            for one in filter(lambda one: one.request_id in self.answers, output.outputs):
                self.answers[one.request_id] += one.new_token_ids
                if one.prefill_stats is not None:
                    self.cached[one.request_id] = one.prefill_stats.num_cached_tokens

    def finish(self) -> None:
        """Run until nothing is left to do, not even a save."""
        while self.core.scheduler.has_requests() or self.core.batch_queue:
            self.step()

    def stop(self) -> None:
        if not self.is_stopped:
            self.is_stopped = True
            self.core.shutdown()
