"""Compares KV caches below the same real engines, with the same memory and requests (docs/benchmarks.md)."""

import argparse
import contextlib
import json
import sys
import time
from dataclasses import asdict, dataclass

import load
import results
import testbed as testbeds
from caches import CACHES, NoCache
from engine import PAGE_TOKENS, Engine
from load import Measurement
from process import step
from testbed import HOSTS, Testbed
from traffic import Traffic

STORE_SECONDS = 2
"""Pause between turns, in which caches finish storing."""


@dataclass(frozen=True)
class Workload:
    """How much is sent, and how much memory there is for it."""

    traffic: Traffic
    conversations: int
    """Conversations that fit into a host's memory."""
    concurrency: int

    @property
    def context_tokens(self) -> int:
        """Room for the longest request."""
        return self.traffic.last + 2 * PAGE_TOKENS

    @property
    def few(self) -> int:
        """Conversations that leave a quarter of the memory free, since LMCache evicts when 80 % are used."""
        return self.conversations * 3 // 4


ON_CPU = Workload(Traffic(first=264, added=64), conversations=8, concurrency=2)
ON_GPU = Workload(Traffic(first=4104, added=1024), conversations=64, concurrency=16)


def situations(testbed: Testbed, workload: Workload, name: str) -> dict[str, Measurement]:
    """Start a cache and two engines, and take them through all situations."""
    logs = testbed.state / name
    cache: NoCache = CACHES[name](testbed, logs, workload.conversations * workload.traffic.last * testbed.token_bytes)
    traffic = workload.traffic
    # A device has room for the requests that run, and no more.
    pages = workload.concurrency * workload.context_tokens // PAGE_TOKENS + 1
    options = [f"--max-model-len={workload.context_tokens}", f"--num-gpu-blocks-override={pages}", *cache.options]
    measured = {}

    def warm_up(engine: Engine) -> None:
        engine.wait_until_ready()
        load.measure(testbed, engine, [traffic.prompt(f"warm-up {time.monotonic_ns()}", 0)], cache.pids)

    def next_turn(situation: str, turn: int) -> None:
        step(f"{cache.title}: {situation}")
        time.sleep(STORE_SECONDS)
        prompts = traffic.round(workload.few, turn)
        measured[situation] = load.measure(testbed, second, prompts, cache.pids, extra_body=cache.hint(HOSTS[0]))

    with contextlib.ExitStack() as stack:
        step(f"{cache.title}: starting (logs: {logs})")
        cache.start(stack)
        engines = []
        for host in HOSTS:
            engines.append(Engine(testbed, host, logs, cache.connector(host), options, cache.environment))
            stack.callback(engines[-1].stop)
        first, second = engines
        for engine in engines:
            engine.wait_until_ready()
        for engine in engines:
            warm_up(engine)
        load.measure(testbed, first, traffic.round(workload.few, 0), cache.pids)
        next_turn("on another host", 1)

        step(f"{cache.title}: restarting {second.name}")
        second.stop()
        second.start()
        warm_up(second)
        next_turn("after the engine's restart", 2)

        step(f"{cache.title}: killing its server beside {second.name}")
        cache.kill_server(HOSTS[1])
        next_turn("after the cache server was killed", 3)

        second.stop()
        situation = "with three times the memory's worth"
        step(f"{cache.title}: {situation}")
        prompts = traffic.interleaved(3 * workload.conversations)
        measured[situation] = load.measure(testbed, first, prompts, cache.pids, concurrency=workload.concurrency)
    return measured


def main() -> None:
    """Measure the caches, and write the table and the picture."""
    parser = argparse.ArgumentParser(prog="make rivals ARGS=", description=__doc__)
    testbeds.add_arguments(parser, "target/rivals")
    parser.add_argument("--only", nargs="*", choices=CACHES, help="measure only these, and keep the others' last results")
    parser.add_argument("--ttft-target", type=float, metavar="SECONDS", help="default: half of the median without a cache")
    args = parser.parse_args()
    testbed = testbeds.prepare(args)
    workload = ON_GPU if testbed.gpus else ON_CPU

    measured: results.Results = {}
    for name, cache in CACHES.items():
        file = testbed.state / name / "results.json"
        kept = json.loads(file.read_text()) if file.exists() else {}
        is_kept = kept.get("model") == testbed.model and kept.get("workload") == asdict(workload)
        if args.only is None or name in args.only or (cache is NoCache and not is_kept):
            runs = {situation: asdict(run) for situation, run in situations(testbed, workload, name).items()}
            kept = {"model": testbed.model, "workload": asdict(workload), "runs": runs}
            file.write_text(json.dumps(kept))
        elif not is_kept:
            continue
        for situation, run in kept["runs"].items():
            measured.setdefault(situation, {})[cache.title] = Measurement(**run)

    table = results.table(measured, args.ttft_target)
    device = "GPUs" if testbed.gpus else "a CPU"
    title = f"Median TTFT of a chat's next turn: vLLM with {testbed.model.rpartition('/')[2]} on {device}"
    (testbed.state / "rivals.md").write_text(table + "\n")
    (testbed.state / "rivals.svg").write_text(results.picture(measured, title))
    print(f"\n{table}\n")
    if not testbed.gpus:
        print("On a CPU, TTFT mostly measures how many tokens the model had to compute.")
    print(f"table and picture: {testbed.state}/rivals.md, rivals.svg")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("interrupted: `make rivals ARGS='--only …'` measures the caches that are left")
