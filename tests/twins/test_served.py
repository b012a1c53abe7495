"""Two `vllm serve` with the README's flag on one host, beside one without weft, under concurrent clients."""

import json
import os
import random
import re
import tempfile
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import tiny_model
from node import Node
from processes import PATIENCE, SUBNET, await_that, metric
from server import Server, complete

CLIENTS = 32
FLAG = re.search(r"--kv-transfer-config '(.*?)'", Path(__file__).parents[2].joinpath("README.md").read_text(), re.DOTALL)[1]


def chats(seed: int) -> list[list[int]]:
    chance = random.Random(seed)
    system = chance.choices(range(10, 260), k=256)
    return [system + chance.choices(range(10, 260), k=140) for _ in range(CLIENTS)]


def post(server: Server, path: str, **body) -> None:
    request = urllib.request.Request(server.url + path, json.dumps(body).encode(), {"Content-Type": "application/json"})
    urllib.request.urlopen(request, timeout=PATIENCE).close()


class Served(unittest.TestCase):
    def serve(self, port: int, **settings) -> Server:
        settings |= {"port": port, "dtype": "float32", "num_gpu_blocks_override": 400, "max_num_seqs": CLIENTS // 2}
        server = Server(self.folder / "weights-0", self.folder / f"{port}.log", f"{SUBNET}.60", settings)
        self.addCleanup(server.stop)
        return server

    def begin(self, server: Server, prompts: list[list[int]]):
        return self.clients.map(lambda prompt: complete(server.url, prompt, max_tokens=16), prompts)

    def share(self, alone: Server, first: Server, second: Server, seed: int) -> None:
        """One engine computes chats, and the other one serves them from its blocks, with a pause in the middle."""
        expected = [response["tokens"] for response in self.begin(alone, chats(seed))]
        self.assertEqual([response["tokens"] for response in self.begin(first, chats(seed))], expected)
        pending = self.begin(second, chats(seed))
        await_that("hits are queued", lambda: metric(second.url, "vllm:num_requests_running"))
        post(second, "/pause?mode=keep")
        post(second, "/resume")
        responses = list(pending)
        self.assertEqual([response["tokens"] for response in responses], expected)
        # Verification takes the last block of some.
        self.assertGreaterEqual(sum(response["cached"] for response in responses), CLIENTS * 384 - 3 * 64)

    def test_engines_share_through_pauses_and_an_update_of_the_weights(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for seed in range(2):
            tiny_model.make(self.folder / f"weights-{seed}", seed=seed)
        node = Node(self.folder / "node", "256MiB")
        self.addCleanup(node.stop)
        self.clients = self.enterContext(ThreadPoolExecutor(CLIENTS))
        with mock.patch.dict(os.environ, WEFT_SOCKET=str(node.socket), VLLM_SERVER_DEV_MODE="1", VLLM_LOGGING_LEVEL="INFO"):
            alone, one, two = self.serve(8002), *(self.serve(port, kv_transfer_config=FLAG) for port in (8000, 8001))
        for server in (alone, one, two):
            server.ready()
        self.share(alone, one, two, 0)
        self.share(alone, two, one, 1)

        before = complete(alone.url, chats(0)[0])["tokens"]
        for server in (alone, one, two):
            post(server, "/pause?mode=keep")
            post(server, "/collective_rpc", method="reload_weights", kwargs={"weights_path": str(self.folder / "weights-1")})
            post(server, "/resume")
        self.assertNotEqual(complete(alone.url, chats(0)[0])["tokens"], before)
        self.share(alone, one, two, 0)

        self.assertEqual(node.metric("weft_node_off_engines"), 0)
        log = self.folder / "8001.log"
        self.assertIn(f"-8001 ({two.url})", log.read_text())
        await_that("vLLM logs the hits", lambda: re.search("KV Transfer metrics: weft_host_tokens=[1-9]", log.read_text()))
        with urllib.request.urlopen(f"{two.url}/metrics") as response:
            metrics = response.read().decode()
        self.assertRegex(metrics, r'vllm:weft_loaded_tokens_total{.*tier="host"} [1-9]')
        self.assertRegex(metrics, r'vllm:prompt_tokens_cached_by_source_total{.*source="host"} [1-9]')
