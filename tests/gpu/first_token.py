"""The time to the first token with a model of real size: computed, and loaded from each place where weft keeps blocks."""

import statistics
import threading
import time
from collections import defaultdict

import torch
from processes import Cluster, await_that
from weft_kv import Client

from device import Gpu
from engine import Engine


def run(engine: Engine, cluster: Cluster, clients: tuple[Client, Client], lengths: list[int], repeat: int, until: float) -> dict:
    """Return milliseconds for each length of the prompt and each place. Ends early at ``until``, on the monotonic clock."""
    one, two = clients
    matmul = peak(engine)
    found: dict = {"layout": engine.layout, "matmul_tflops": round(matmul / 1e12, 2), "milliseconds": {}}
    for length in lengths:
        times: dict[str, list[float]] = defaultdict(list)
        table, other = engine.table(length), engine.table(length, engine.cache.pages // 2)
        engine.answer(engine.prompt(-1, length), table)
        prompt = []
        for number in range(repeat):
            if number and time.monotonic() > until:
                break
            prompt = engine.prompt(number, length)
            times["computed"].append(engine.answer(prompt, table)[1])
            # Another one, while the pages of this one are stored.
            saving = threading.Thread(target=engine.store, args=(one, prompt, table, engine.device.queued()))
            saving.start()
            times["computed while storing"].append(engine.answer(engine.prompt(repeat + number, length), other)[1])
            saving.join()
            times["on the device"].append(engine.answer(prompt, table, computed=length)[1])
            times["in the node's memory"].append(engine.answer_loaded(one, prompt, other)[1])
            engine.await_listing(one, two)
            times["at another node"].append(engine.answer_loaded(two, prompt, other)[1])
        if length == lengths[-1]:
            times["after a restart of the node"].append(after_restart(engine, cluster, one, prompt))
            times["on the node's disk"].append(on_disk(engine, cluster, one, prompt))
        found["milliseconds"][str(length)] = {place: shown(of) for place, of in times.items()}
        found["compute_share_of_matmul"] = round(engine.model.flops(length) / statistics.median(times["computed"]) / matmul, 3)
    places = found["milliseconds"][str(lengths[-1])]
    computed = places["computed"]["median"]
    found["loading_is_faster_by"] = round(computed / places["in the node's memory"]["median"], 2)
    found["storing_costs"] = round(places["computed while storing"]["median"] / computed - 1, 4)
    return found


def shown(seconds: list[float]) -> dict:
    return {"n": len(seconds), "median": round(statistics.median(seconds) * 1000, 3), "worst": round(max(seconds) * 1000, 3)}


def after_restart(engine: Engine, cluster: Cluster, client: Client, prompt: list[int]) -> float:
    """Time the first load after the node was replaced: nothing of its memory is pinned then."""
    cluster.kill_node(1)
    await_that("the engine notices", lambda: not client.attached)
    cluster.start_again(1)
    await_that("the engine is attached again", lambda: client.attached)
    return engine.answer_loaded(client, prompt, engine.table(len(prompt) - 1))[1]


def on_disk(engine: Engine, cluster: Cluster, client: Client, prompt: list[int]) -> float:
    """Time a load after the node has lost its memory."""
    cluster.await_disk(1)
    cluster.lose_memory(1)
    await_that("the engine is attached again", lambda: client.attached)
    return engine.answer_loaded(client, prompt, engine.table(len(prompt) - 1))[1]


def peak(engine: Engine) -> float:
    """Return the operations per second of a large matrix product."""
    size = 8192 if isinstance(engine.device, Gpu) else 256
    one = torch.ones(size, size, device=engine.device.torch, dtype=engine.shape.dtype)
    torch.mm(one, one)
    engine.device.settle()
    began = time.perf_counter()
    for _ in range(10):
        torch.mm(one, one)
    engine.device.settle()
    return 10 * 2.0 * size**3 / (time.perf_counter() - began)
