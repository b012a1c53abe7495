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
from harness.settings import connector_config
from script import run_script, step
from traffic import Turn

from hosts import LLAMA_8B
from workload import DECODE_STEPS, GRAIN, LOGS, Agent, team

ARMS = {"defaults": {}, "never": {"write_back": False}, "no weft": None}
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

    def run(self, arm: str) -> dict[str, float]:
        testbed, logs, transfer = self.testbed, self.testbed.state / "pace" / arm.replace(" ", "-"), None
        step(f"agents on a real engine: {arm} (logs: {logs})")
        options = [
            *("--load-format=dummy", "--skip-tokenizer-init", "--gpu-memory-utilization=0.92") * bool(testbed.gpus),
            f"--block-size={PAGE_TOKENS}",
            f"--max-model-len={CONTEXT_TOKENS * self.repeats}",
            f"--num-gpu-blocks-override={self.device_tokens // PAGE_TOKENS + 1}",
        ]
        with contextlib.ExitStack() as stack:
            if ARMS[arm] is not None:
                memory = f"{int(MEMORY * self.device_tokens * testbed.token_bytes) >> 20}MiB"
                node = LoneNode(testbed.weft, Path(stack.enter_context(tempfile.TemporaryDirectory())), memory, logs / "node.log")
                stack.callback(node.kill)
                transfer = connector_config({"socket": str(node.socket), **ARMS[arm]})
            engine = Engine(testbed, 1, logs, transfer, options, {"VLLM_SERVER_DEV_MODE": "1"})
            stack.callback(engine.stop)
            engine.wait_until_ready()
            found = self._idle(engine) | self._agents(engine)
        return found | {kind: float(speed) for kind, speed in re.findall(r"this rank's (\w+) ran at (\S+) GB/s", engine.output())}

    def _send(self, engine: Engine, log: list[int], tokens: int = 1) -> float:
        return load.complete(engine, Turn([token for token in log for _ in range(self.repeats)], tokens, 0), {}).ttft_seconds

    def _idle(self, engine: Engine) -> dict[str, float]:
        """Fill device and memory. Returns the TTFT of these prompts, and of the last ones again after a reset of the device."""
        writer = Agent((1, 0), 0, 0)
        prompts = [
            writer.text(HIT_TOKENS + 1) for _ in range(round((MEMORY + 1) * self.device_tokens / self.repeats / HIT_TOKENS))
        ]
        computed = statistics.median(self._send(engine, prompt) for prompt in prompts)
        urllib.request.urlopen(f"{engine.url}/reset_prefix_cache", b"", load.REQUEST_SECONDS).close()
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
            time.sleep(SECONDS)
            turns = len(waits)
        for one in working:
            one.result()
        return {"turns": turns * 60 / SECONDS, "ttft": statistics.median(waits)}

    def tables(self, by_arm: dict[str, dict[str, float]]) -> str:
        ours, computed, tokens = by_arm["defaults"], by_arm["no weft"]["computed"], HIT_TOKENS * self.repeats
        if not {"loads", "saves"} <= ours.keys():
            raise SystemExit(f"the engine with weft has not loaded and saved: see its log in {self.testbed.state}/pace/defaults")
        return "\n".join(
            [
                "| write-backs | turns a minute | median TTFT |\n|---|--:|--:|",
                *(f"| {arm} | {one['turns']:.0f} | {one['ttft']:.2f} s |" for arm, one in by_arm.items()),
                f"\n| | {'measured' if self.testbed.gpus else 'a tiny model on a CPU'} | assumed for `8b` |\n|---|--:|--:|",
                f"| prefill, tokens/s | {tokens / computed:,.0f} | {LLAMA_8B.prefill_speed:,.0f} |",
                f"| loads, with their wait for the queued step, GB/s | {ours['loads']:.2f} | {LLAMA_8B.load_speed / 1e9:.0f} |",
                f"| saves, GB/s | {ours['saves']:.2f} | {LLAMA_8B.save_speed / 1e9:.0f} |",
                f"| TTFT of {tokens:,} tokens, computed to loaded | {computed / ours['hit']:.1f} | {LLAMA_8B.hit_speedup:.1f} |",
            ]
        )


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
    parser.set_defaults(model=testbeds.TINY, subnet="127.0.99")
    bench = Bench(testbeds.prepare(parser.parse_args()))
    tables = bench.tables({arm: bench.run(arm) for arm in ARMS})
    (bench.testbed.state / "pace.md").write_text(tables + "\n")
    print(f"\n{tables}")


if __name__ == "__main__":
    run_script(main)
