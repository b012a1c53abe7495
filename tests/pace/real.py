"""The agents of `make pace` on a real `vllm serve`. Prints the measured speeds beside those that the simulation assumes.

On a GPU, the model has the shape of Llama-3.1-8B, with random weights. On a CPU, it is tiny, and the logs are short.
"""

import argparse
import contextlib
import json
import re
import statistics
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import load
import psutil
import testbed as testbeds
import torch
from engine import Engine
from harness.lone_node import LoneNode
from harness.ports import page
from harness.settings import connector_config
from harness.waiting import await_that
from script import run_script, step
from traffic import Turn

from hosts import LLAMA_8B
from workload import DECODE_STEPS, GRAIN, LOGS, Agent, team

WEFT = {"weft": {}, "weft-without-write-backs": {"write_back": False}}
"""Settings of the connector."""
OFFLOADING, NO_CACHE = "offloading", "device-only"
CACHES = [*WEFT, OFFLOADING, NO_CACHE]
MEMORY = 2.5
"""The node's, as a multiple of the device's KV cache."""
SECONDS = 45
"""For which turns are counted, after a third of that."""
PAGE_TOKENS = 64
CONTEXT_TOKENS = 65536 // GRAIN
HIT_TOKENS = 32768 // GRAIN
ENGINE_BYTES = 22 << 30
"""Of a GPU, besides the KV cache."""
SHAPE = {"hidden_size": 4096, "intermediate_size": 14336, "num_hidden_layers": 32, "vocab_size": 128256}
HEADS = {"num_attention_heads": 32, "num_key_value_heads": 8, "head_dim": 128}


class Bench:
    def __init__(self, testbed: testbeds.Testbed) -> None:
        self.repeats = GRAIN if testbed.gpus else 1
        """Real tokens for each simulated one."""
        self.device_tokens = LLAMA_8B.device_tokens // GRAIN * self.repeats
        if testbed.gpus:
            testbed = with_8b_model(testbed)
            room = min(
                torch.cuda.get_device_properties(0).total_memory - ENGINE_BYTES, psutil.virtual_memory().available / 2 / MEMORY
            )
            self.device_tokens = min(self.device_tokens, int(room / testbed.token_bytes))
        if self.device_tokens < CONTEXT_TOKENS * self.repeats:
            raise SystemExit("the agents need a GPU with 30 GiB, and 40 GiB of free host memory")
        self.testbed = testbed

    def run(self, cache: str) -> dict[str, float]:
        logs = self.testbed.state / "pace" / cache
        step(f"agents on a real engine: {cache} (logs: {logs})")
        memory, transfer = int(MEMORY * self.device_tokens * self.testbed.token_bytes), None
        with contextlib.ExitStack() as stack:
            if cache in WEFT:
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
                node = LoneNode(self.testbed.weft, folder, f"{memory >> 20}MiB", logs / "node.log")
                stack.callback(node.kill)
                transfer = connector_config({"socket": str(node.socket), **WEFT[cache]})
            elif cache == OFFLOADING:
                extra = {"cpu_bytes_to_use": memory}
                transfer = {"kv_connector": "OffloadingConnector", "kv_role": "kv_both", "kv_connector_extra_config": extra}
            engine = Engine(self.testbed, 1, logs, transfer, self._options(), {"VLLM_SERVER_DEV_MODE": "1"})
            stack.callback(engine.stop)
            engine.wait_until_ready()
            found = self._idle(engine) | self._agents(engine)
            (logs / "engine.metrics").write_text(page(f"{engine.url}/metrics"))
            if cache in WEFT:
                (logs / "node.metrics").write_text(page(f"http://{node.admin}/metrics"))
        found |= {kind: float(speed) for kind, speed in re.findall(r"this rank's (\w+) ran at (\S+) GB/s", engine.output())}
        if cache in WEFT and not {"loads", "saves"} <= found.keys():
            raise SystemExit(f"the engine has not loaded and saved: see {engine.log}")
        (logs / "results.json").write_text(json.dumps(found, indent=1))
        return found

    def _options(self) -> list[str]:
        pages = self.device_tokens // PAGE_TOKENS + 1
        options = [f"--block-size={PAGE_TOKENS}", f"--max-model-len={CONTEXT_TOKENS * self.repeats}"]
        if not self.testbed.gpus:
            return [*options, f"--num-gpu-blocks-override={pages}"]
        size = pages * PAGE_TOKENS * self.testbed.token_bytes
        return [*options, f"--kv-cache-memory-bytes={size}", "--load-format=dummy", "--skip-tokenizer-init"]

    def _send(self, engine: Engine, log: list[int], tokens: int = 1) -> float:
        return load.complete(engine, Turn([token for token in log for _ in range(self.repeats)], tokens, 0), {}).ttft_seconds

    def _idle(self, engine: Engine) -> dict[str, float]:
        """Fill device and memory. Returns the TTFT of these prompts, and of the last ones again after a reset of the device."""
        writer = Agent((1, 0), 0, 0)
        prompts = [
            writer.text(HIT_TOKENS + 1) for _ in range(round((MEMORY + 1) * self.device_tokens / self.repeats / HIT_TOKENS))
        ]
        computed = statistics.median(self._send(engine, prompt) for prompt in prompts)
        await_that("the device is reset", lambda: reset(engine))
        return {"computed": computed, "hit": statistics.median(self._send(engine, prompt) for prompt in prompts[-3:])}

    def _agents(self, engine: Engine) -> dict[str, float]:
        host = replace(LLAMA_8B.coarse(GRAIN), device_tokens=self.device_tokens // self.repeats)
        agents, waits, is_over = team(host, LOGS["fit"](MEMORY)[0], 1, 0), [], threading.Event()
        for agent in agents:
            self._send(engine, agent.log)

        def work(agent: Agent) -> None:
            while not is_over.wait(agent.run_tool(agent.text(DECODE_STEPS))):
                waits.append(self._send(engine, agent.log, DECODE_STEPS))

        with ThreadPoolExecutor(len(agents)) as pool, contextlib.ExitStack() as stack:
            stack.callback(is_over.set)
            working = [pool.submit(work, agent) for agent in agents]
            time.sleep(SECONDS / 3)
            waits.clear()
            before = engine.prompt_tokens()
            time.sleep(SECONDS)
            turns, tokens = len(waits), engine.prompt_tokens() - before
        for one in working:
            one.result()
        share = tokens["local_compute"] / max(1, tokens.total())
        return {"turns": turns * 60 / SECONDS, "ttft": statistics.median(waits), "computed_share": share}

    def tables(self, by_cache: dict[str, dict[str, float]]) -> str:
        tokens = HIT_TOKENS * self.repeats
        lines = [
            f"| cache | TTFT of {tokens:,} new tokens | of a hit | agents: turns a minute | median TTFT | tokens computed |",
            "|---|--:|--:|--:|--:|--:|",
        ]
        for cache, one in by_cache.items():
            times = f"{one['computed']:.3f} s | {one['hit']:.3f} s"
            lines.append(f"| {cache} | {times} | {one['turns']:.0f} | {one['ttft']:.2f} s | {one['computed_share']:.1%} |")
        if ours := by_cache.get("weft"):
            lines += [
                f"\n| | {'measured' if self.testbed.gpus else 'a tiny model on a CPU'} | assumed for `8b` |\n|---|--:|--:|",
                f"| prefill, tokens/s | {tokens / ours['computed']:,.0f} | {LLAMA_8B.prefill_speed:,.0f} |",
                f"| loads, with their wait for the queued step, GB/s | {ours['loads']:.2f} | {LLAMA_8B.load_speed / 1e9:.0f} |",
                f"| saves, GB/s | {ours['saves']:.2f} | {LLAMA_8B.save_speed / 1e9:.0f} |",
                f"| TTFT, computed to loaded | {ours['computed'] / ours['hit']:.1f} | {LLAMA_8B.hit_speedup:.1f} |",
            ]
        return "\n".join(lines)


def reset(engine: Engine) -> bool:
    """Empty the device's cache. vLLM refuses while blocks are being copied."""
    with urllib.request.urlopen(f"{engine.url}/reset_prefix_cache", b"", load.REQUEST_SECONDS) as response:
        return json.load(response)["success"]


def with_8b_model(testbed: testbeds.Testbed) -> testbeds.Testbed:
    folder = testbed.state / "8b"
    folder.mkdir(exist_ok=True)
    config = json.loads((testbed.folder / "config.json").read_text()) | SHAPE | HEADS
    (folder / "config.json").write_text(json.dumps(config | {"max_position_embeddings": CONTEXT_TOKENS * GRAIN}))
    return replace(testbed, model=folder.name, folder=folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weft", type=Path, required=True, help="the program weft")
    parser.add_argument("--state", type=Path, required=True, help="folder for logs and results")
    parser.add_argument("--only", nargs="+", choices=CACHES, help="run only these caches")
    parser.set_defaults(model=testbeds.TINY, subnet="127.0.99")
    args = parser.parse_args()
    bench = Bench(testbeds.prepare(args))
    # vLLM's offloading copies only on GPUs.
    caches = args.only or [cache for cache in CACHES if bench.testbed.gpus or cache != OFFLOADING]
    tables = bench.tables({cache: bench.run(cache) for cache in caches})
    (bench.testbed.state / "pace.md").write_text(tables + "\n")
    print(f"\n{tables}")


if __name__ == "__main__":
    run_script(main)
