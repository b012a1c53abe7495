"""A real vLLM that is controlled through its standard input and output, with one JSON object per line.

    python engine.py MODEL [SETTINGS]

`SETTINGS` are additional settings of vLLM; `processes.connector` and `processes.tier` create some.

`{"generate": [prompt, …], "tokens": n, "salt": s, "pause": k}` answers with the tokens of each prompt, how many of the prompt
were cached, and the seconds to the first token. After `k` steps, it prints `{"paused": k}` and waits for the next line.
`"forget": true` empties the engine's own caches first. `"spoil": r` corrupts one byte of each load of rank `r` from then on.
`"fail": r` makes all loads of rank `r` lack their last block during this request.
`"blank": t` replaces everything that weft's tier loads for the engine's block table `t` by zeros from then on.
`"watch": true` also returns how many of the seconds until the very first token were spent in weft's connector.
"""

import functools
import inspect
import json
import os
import sys
import time
from collections import Counter
from dataclasses import replace

ON_GPU = os.environ.get("ENGINES_DEVICE", "cpu") == "cuda"
"""Needs a vLLM for GPUs in the environment, and a machine with a GPU: see docs/gpu.md."""

os.environ |= {} if ON_GPU else {"VLLM_CPU_KVCACHE_SPACE": "1"}
os.environ |= {
    "VLLM_ENABLE_V1_MULTIPROCESSING": "0",
    "HF_HUB_OFFLINE": "1",
    "VLLM_NO_USAGE_STATS": "1",
    "VLLM_LOGGING_LEVEL": "WARNING",
}
if "parallel" in "".join(sys.argv[2:]):
    # Otherwise each rank would be bound to its own cores, and there are too few.
    os.environ |= {"VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": "1"}
# Our answers go to the original standard output. The engine and its libraries print to stderr.
OUT = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)

from vllm import LLM, SamplingParams  # noqa: E402

VALUES_AT = 32 * 32 * 2
"""Offset of the values in a block of 32 tokens, after the keys of the first head: 32 numbers of two bytes each."""


def say(what) -> None:
    print(json.dumps(what), file=OUT, flush=True)


def start(model: str, settings: dict) -> LLM:
    # On a GPU, three engines share one device, and the measurement includes CUDA graphs.
    device = {"gpu_memory_utilization": 0.25} if ON_GPU else {"enforce_eager": True, "num_gpu_blocks_override": 192}
    llm = LLM(
        model=model,
        max_model_len=int(os.environ.get("ENGINES_MODEL_LEN", "1024")),
        block_size=32,
        enable_prefix_caching=True,
        **device,
        **({"dtype": "bfloat16"} | settings),
    )
    if "pipeline_parallel_size" in settings:
        # On CPUs, vLLM allocates the tensors that pipeline stages exchange when it compiles, which it does not do here.
        llm.collective_rpc(lambda worker: worker.model_runner.profile_run())
    return llm


def spoil_a_byte(worker, rank: int) -> None:
    """Corrupts one byte of each load of a rank from now on: the high byte of its first value (not key), in the last layer.

    The number becomes so large that it changes the output, as with a flipped bit in its exponent.
    """
    if worker.rank != rank:
        return
    import torch  # noqa: PLC0415
    from weft_kv.vllm.worker.device import DeviceCopies  # noqa: PLC0415

    load = DeviceCopies.load

    def spoilt(self, lookup, transfer, ready):
        slots = sum(load(self, lookup, transfer, ready))
        # Layers only read as far back as their window; the last layer reads everything.
        layer, view = list(self._views.items())[-1]
        # Tails are loaded by a transfer of their own, which has no pages of that layer.
        if table := transfer.tables.get(layer.group):
            view[next(filter(None, table))].view(torch.uint8).view(-1)[VALUES_AT + 1] = 0x7F
        yield slots

    DeviceCopies.load = spoilt


def load_less(worker, rank: int | None) -> None:
    """Makes this rank load all but the last block from now on. All other ranks load that one, too."""
    from weft_kv.vllm.worker.device import DeviceCopies  # noqa: PLC0415

    def less(self, lookup, order, ready):
        tables = {group: table[: -len(table) // len(order.hashes)] for group, table in order.tables.items()}
        return DeviceCopies.sound(self, lookup, replace(order, hashes=order.hashes[:-1], tables=tables), ready)

    DeviceCopies.sound = getattr(DeviceCopies, "sound", DeviceCopies.load)
    DeviceCopies.load = less if worker.rank == rank else DeviceCopies.sound


def blank(llm: LLM, table: int) -> None:
    """Replaces everything that weft's tier loads for this block table by zeros from now on."""
    from vllm.v1.kv_offload.base import get_offload_group_idx  # noqa: PLC0415

    rows = tier(llm)._attachment.rows  # noqa: SLF001

    def load(chunks, job, hashes):
        done = type(rows).load(rows, chunks, job, hashes)
        rows._view[[row for key, row in zip(job.keys, job.chunk_ids, strict=True) if get_offload_group_idx(key) == table]] = 0  # noqa: SLF001
        return done

    rows.load = load


class Watch:
    """Measures the time that the engine spends in weft's connector. Both halves of the connector run in this process."""

    def __init__(self) -> None:
        from weft_kv.vllm import WeftConnector  # noqa: PLC0415

        self.seconds, self._inside = 0.0, False
        for name, method in vars(WeftConnector).items():
            if inspect.isfunction(method) and not name.startswith("_"):
                setattr(WeftConnector, name, self._watched(method))

    def _watched(self, method):
        @functools.wraps(method)
        def watched(*args, **kwargs):
            if self._inside:
                return method(*args, **kwargs)
            self._inside, begun = True, time.perf_counter()
            try:
                return method(*args, **kwargs)
            finally:
                self.seconds += time.perf_counter() - begun
                self._inside = False

        return watched


watch = functools.cache(Watch)


def forget(llm: LLM) -> None:
    """Empties the engine's own caches. Steps the engine until the blocks of finished requests are saved, which frees them."""
    core = llm.llm_engine.engine_core
    while core.engine_core.scheduler.has_requests():
        core.get_output()
        time.sleep(0.001)
    assert llm.reset_prefix_cache(), "the engine still uses its cache"
    connector = core.engine_core.scheduler.connector
    if hasattr(connector, "connector_scheduler"):
        # vLLM's own offloading has a cache in host memory. To clear it through vLLM would also tell weft that weights changed.
        connector.connector_scheduler.manager.primary_tier.reset_cache()


def generate(llm: LLM, order: dict) -> dict:
    if order.get("forget"):
        forget(llm)
    if (rank := order.get("spoil")) is not None:
        llm.collective_rpc(spoil_a_byte, args=(rank,))
    if "fail" in order:
        llm.collective_rpc(load_less, args=(order["fail"],))
    if "blank" in order:
        blank(llm, order["blank"])
    params = SamplingParams(temperature=0, max_tokens=order["tokens"], ignore_eos=True)
    watching = watch() if order.get("watch") else None
    inside = watching.seconds if watching else 0.0
    engine, begun = llm.llm_engine, time.perf_counter()
    answers, first, steps = {}, {}, 0
    for number, prompt in enumerate(order["generate"]):
        prompt = {"prompt": prompt} | ({"cache_salt": order["salt"]} if order.get("salt") else {})  # noqa: PLW2901
        engine.add_request(f"{time.monotonic_ns()}-{number}", prompt, params)
    while engine.has_unfinished_requests():
        for output in engine.step():
            if output.outputs[0].token_ids:
                if watching and not first:
                    inside = watching.seconds - inside
                first.setdefault(output.request_id, time.perf_counter() - begun)
            if output.finished:
                answers[output.request_id] = output
        steps += 1
        if steps == order.get("pause"):
            say({"paused": steps})
            sys.stdin.readline()
    if "fail" in order:
        llm.collective_rpc(load_less, args=(None,))
    results = [
        {
            "tokens": list(output.outputs[0].token_ids),
            "prompt_tokens": len(output.prompt_token_ids),
            "cached": output.num_cached_tokens,
            "first": first[name],
        }
        for name, output in sorted(answers.items(), key=lambda item: int(item[0].rpartition("-")[2]))
    ]
    return {"results": results, "seconds": time.perf_counter() - begun} | ({"in_connector": inside} if watching else {})


def counts(llm: LLM) -> dict:
    scheduler = llm.llm_engine.engine_core.engine_core.scheduler
    connector = scheduler.connector
    if type(connector).__name__ == "WeftConnector":
        ranks = llm.collective_rpc(counts_of_rank)
        done = sum((Counter(counts) for counts, _ in ranks), Counter())
        attached = connector.attached and all(attached for _, attached in ranks)
    else:
        done, attached = tier(llm).counts, tier(llm).attached
    return dict(done) | {"tables": len(scheduler.kv_cache_config.kv_cache_groups), "attached": attached}


def tier(llm: LLM):
    """Returns weft's tier below vLLM's own offloading."""
    (tier,) = llm.llm_engine.engine_core.engine_core.scheduler.connector.connector_scheduler.manager.secondary_tiers
    return tier


def counts_of_rank(worker) -> tuple[dict, bool]:  # noqa: ARG001 - as vLLM calls it
    from vllm.distributed.kv_transfer import get_kv_transfer_group  # noqa: PLC0415

    connector = get_kv_transfer_group()
    return connector.counts, connector.attached


def main() -> None:
    llm = start(sys.argv[1], json.loads(sys.argv[2]) if len(sys.argv) > 2 else {})
    say({"ready": True})
    for line in sys.stdin:
        order = json.loads(line)
        if "generate" in order:
            say(generate(llm, order))
        elif order.get("counts"):
            say(counts(llm))
        elif order.get("updated"):
            # As after an update of the weights.
            forget(llm)
            say({"cleared": llm.reset_prefix_cache(reset_connector=True)})


if __name__ == "__main__":
    main()
