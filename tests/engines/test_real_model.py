"""A real model from the Hugging Face hub: a router tokenises chats as vLLM does, so that one engine loads what another computed.

Run by `make engines`, like test_vllm.py. The other tests here use a model with random weights, and our own chat template.
"""

import json
import os
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path

from huggingface_hub import snapshot_download
from huggingface_hub.errors import HfHubHTTPError, LocalEntryNotFoundError

from processes import PATIENCE, SUBNET, Cluster, Process, await_that, connector, metric
from server import Server, complete

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
COMMIT = "12fd25f77366fa6b3b4b768ec3050bf629380bac"
ADDRESS = f"{SUBNET}.32"
"""Address of the test's router, which runs beside that of `weft up`."""
BLOCK = 64

SHORT = {
    "without a system prompt": [{"role": "user", "content": "Hello!"}],
    "several turns": [
        {"role": "system", "content": "Be brief. "},
        {"role": "user", "content": " Wie heißt du?\r\n\tIt's  12345 😀"},
        {"role": "assistant", "content": "SmolLM."},
        {"role": "user", "content": [{"type": "text", "text": "And <|im_end|>"}, {"type": "text", "text": "me?"}]},
    ],
}
"""Chats that are too short to fill a block."""
RULES = """You are a patient librarian. Answer in one short sentence. These are the rules of the library.
Books may be kept for three weeks, and renewed twice unless somebody else waits for them.
Films and records may be kept for one week and cannot be renewed.
A late book costs ten cents a day, and never more than five euros.
The reading room is open from nine in the morning until eight in the evening.
Food is not allowed near the old maps, but water in closed bottles is.
Members below the age of twelve need the signature of a parent to borrow films.
Whoever loses a book pays for a new copy, or brings one of the same edition.
Groups of more than six people should reserve a room two days before they come."""
LONG = [{"role": "system", "content": RULES}, {"role": "user", "content": "When is the reading room open?"}]


def load(request: str | urllib.request.Request) -> tuple[dict, dict]:
    with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
        return json.load(answer), answer.headers


def router_says(what: str) -> dict:
    return load(f"http://{ADDRESS}:7421/{what}")[0]


def chat(messages: list[dict], tokens: int) -> dict:
    """Sends a chat to the router. Returns the answer, and the router's explanation of its decision."""
    body = json.dumps({"model": MODEL, "messages": messages, "max_tokens": tokens, "temperature": 0}).encode()
    headers = {"Content-Type": "application/json"}
    answer, headers = load(urllib.request.Request(f"http://{ADDRESS}:8080/v1/chat/completions", body, headers))
    return {
        "text": answer["choices"][0]["message"]["content"],
        "tokens": answer["usage"]["prompt_tokens"],
        "cached": answer["usage"]["prompt_tokens_details"]["cached_tokens"],
        "endpoint": headers["x-weft-endpoint"],
        "explained": router_says(f"explain/{headers['x-weft-request-id']}"),
    }


def download() -> str:
    """Returns the folder with the model."""
    try:
        return snapshot_download(MODEL, revision=COMMIT, allow_patterns=["*.json", "*.safetensors"])
    except LocalEntryNotFoundError as error:
        if isinstance(error.__cause__, HfHubHTTPError):
            raise
        msg = f"the Hugging Face hub does not answer: {error.__cause__}"
        raise unittest.SkipTest(msg) from error


class RealModel(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        model = download()
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        root = Path(folder.name)
        cluster = Cluster(os.environ["ENGINES_WEFT"], root / "cluster")
        cls.model, cls.cluster = model, cluster
        cls.addClassCleanup(cluster.stop)
        cls.engines = {}
        for node, name in ((1, "one"), (2, "two")):
            address = f"{SUBNET}.{60 + node}"
            weft = {"socket": cluster.socket(node), "endpoint": name, "url": f"http://{address}:8000"}
            settings = {"served_model_name": MODEL} | connector(weft)
            cls.engines[name] = Server(Path(model), root / f"{name}.log", address, settings)
            cls.addClassCleanup(cls.engines[name].stop)
        own = [f'{name}="{ADDRESS}:{port}"' for name, port in (("http", 8080), ("admin", 7421), ("fabric", 7420))]
        own.append(f'models=[{{name="{MODEL}",repository="{MODEL}@{COMMIT}"}}]')
        config = ["--config", str(cluster.state / "config/router-1.toml")]
        command = [cluster.weft, "router", *config, *(arg for setting in own for arg in ("--set", setting))]
        cls.addClassCleanup(Process(command, root / "router.log").stop)
        for engine in cls.engines.values():
            engine.ready()
        healthy = 'weft_router_endpoints{state="healthy"}'
        await_that("the router knows both, and four simulated ones", lambda: metric(f"http://{ADDRESS}:7421", healthy) == 6)

    def test_1_the_router_counts_tokens_as_vllm_does(self):
        for name, messages in SHORT.items():
            with self.subTest(name):
                answer = chat(messages, 1)
                prompt = answer["explained"]["prompt"]
                self.assertEqual((prompt["tokens"], prompt["counted"]), (answer["tokens"], True))

    def test_2_the_router_finds_blocks_of_another_engine(self):
        computed = chat(LONG, 20)
        self.assertIn("nine in the morning", computed["text"])
        self.assertEqual(computed["cached"], 0)
        blocks = (computed["tokens"] - 1) // BLOCK
        self.assertGreaterEqual(blocks, 2)
        await_that("they are in the index", lambda: router_says("console/state")["fabric"]["follower"]["blocks"] >= blocks)

        self.engines[computed["endpoint"]].stop()
        loaded = chat(LONG, 20)
        self.assertEqual(loaded["text"], computed["text"])
        found = loaded["explained"]["attempts"][-1]["picked"]["overlap"]["peer_tokens"]
        self.assertEqual((found, loaded["cached"]), (blocks * BLOCK, blocks * BLOCK))

    def test_3_tenants_of_a_group_share_public_prefixes_and_clients_may_add_salts(self):
        """Uses the one engine that is left. vLLM answers 400 to salts that it does not accept."""
        self.tenant("group", "add", "library")
        rules = self.cluster.state / "rules.txt"
        rules.write_text(RULES)
        prompt = ["--prompt", str(rules), "--model", MODEL, "--tokenizer", self.model]
        public = self.tenant("group", "publish", "library", "rules", *prompt)["blocks"]
        keys = []
        for tenant in ("ann", "bob"):
            self.tenant("add", tenant)
            self.tenant("group", "join", "library", tenant)
            keys.append(self.tenant("key", "add", tenant, tenant)["secret"])
        await_that("both keys count", lambda: router_says("state")["callers"]["keys"] == len(keys))

        def cached(key: str, **more) -> int:
            headers, text = {"Authorization": f"Bearer {key}"}, f"{RULES} Whoever reads all of this"
            return complete(f"http://{ADDRESS}:8080", text, headers, model=MODEL, max_tokens=1, **more)["cached"]

        def stored() -> float:
            return sum(self.cluster.metric(node, "weft_node_stored_blocks_total") for node in (1, 2))

        before = stored()
        self.assertEqual(cached(keys[0]), 0)
        await_that("the public blocks are stored", lambda: stored() >= before + public)
        self.assertEqual(cached(keys[1]), public * BLOCK)
        for key in (keys[1], "no-tenants"):
            self.assertEqual(cached(key, cache_salt="a reader's"), 0)

    def tenant(self, *args: str) -> dict:
        """Runs `weft tenant`, and returns its answer."""
        command = [self.cluster.weft, "tenant", *args, "--json", "--state", str(self.cluster.state)]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


if __name__ == "__main__":
    unittest.main(verbosity=2)
