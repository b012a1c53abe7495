"""A simulated engine and `weft plan` compute as many tokens as vLLM does with the connector, for the same requests."""

import json
import os
import random
import re
import subprocess
import urllib.request
from pathlib import Path

from fixture import Fixture
from node import Node, Process, as_options

BLOCK, TOKEN_BYTES, DEVICE_TOKENS, STEP_TOKENS = 64, 192, 10_880, 512
"""The node has as much room as the device."""
TOKENIZER = Path(__file__).parents[2] / "weft/assets/sim-8b"


def turns() -> list[list[int]]:
    """Return the ids of each prompt's blocks: sessions that grow, and together outgrow device and node."""
    chance = random.Random(1)
    sessions = [[0, *range(100 * number, 100 * number + chance.randint(5, 9))] for number in range(1, 41)]
    prompts = []
    for session in chance.choices(sessions, k=160):
        if len(session) < 15:
            session.append(session[-1] + 1)
        prompts.append(list(session))
    return prompts


def tokens(blocks: list[int]) -> list[int]:
    return [token for block in blocks for token in random.Random(block).choices(range(3, 300), k=BLOCK)] + [3]


class Simulations(Fixture):
    memory = "2MiB"

    def test_they_count_as_vllm_does(self):
        prompts = [tokens(blocks) for blocks in turns()]
        engine = self.engine(
            "real", vllm={"num_gpu_blocks_override": DEVICE_TOKENS // 16 + 1, "max_num_batched_tokens": STEP_TOKENS}
        )
        real = sum(len(prompt) - self.cached(engine, prompt) for prompt in prompts)
        simulated, (alone, planned) = self.simulated(prompts), self.planned()
        print(f"computed: {real} by vLLM, {simulated} simulated, {planned} planned, {alone} planned without weft")
        self.assertGreater(self.node.metric("weft_node_evicted_blocks_total"), 0)
        self.assertGreater(alone, 1.5 * real, "a simulation without write-backs would pass")
        for count in (simulated, planned):
            self.assertAlmostEqual(count / real, 1, delta=0.1)

    def simulated(self, prompts: list[list[int]]) -> int:
        node = Node(self.folder / "simulated", self.memory)
        self.addCleanup(node.stop)
        settings = {
            "endpoint": "simulated",
            "addr": "127.0.0.1:0",
            "node_socket": str(node.socket),
            "model_folder": str(TOKENIZER),
        }
        settings |= {"kv_bytes_per_token": TOKEN_BYTES, "device_tokens": DEVICE_TOKENS, "max_num_batched_tokens": STEP_TOKENS}
        process = Process([os.environ["WEFT"], "engine-sim", *as_options(settings)], self.folder / "engine.log")
        self.addCleanup(process.kill)
        address = process.wait_until(lambda: re.search(r"127\.0\.0\.1:[1-9]\d*", process.output()))[0]
        computed = 0
        for prompt in prompts:
            body = json.dumps({"prompt": prompt, "max_tokens": 4}).encode()
            request = urllib.request.Request(f"http://{address}/v1/completions", body, {"content-type": "application/json"})
            with urllib.request.urlopen(request, timeout=60) as response:
                computed += len(prompt) - json.load(response)["usage"]["prompt_tokens_details"]["cached_tokens"]
        return computed

    def planned(self) -> list[int]:
        """Return the computed tokens without weft, and with it."""
        trace = self.folder / "trace.jsonl"
        rows = (
            {"timestamp": 1000 * at, "input_length": BLOCK * len(blocks) + 1, "output_length": 4, "hash_ids": blocks}
            for at, blocks in enumerate(turns())
        )
        trace.write_text("\n".join(map(json.dumps, rows)))
        command = [os.environ["WEFT"], "plan", trace, f"--trace-block-tokens={BLOCK}", "--engines=1", "--disk=0B", "--json"]
        command += [f"--device-tokens={DEVICE_TOKENS}", f"--kv-bytes={TOKEN_BYTES}", f"--host-memory={self.memory}"]
        plan = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
        return [round(plan["prompt_tokens"] * (1 - row["hit_rate"])) for row in (plan["without_weft"], *plan["rows"])]
