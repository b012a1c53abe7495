"""An unmodified LMCache keeps its values in weft: vLLM with LMCache's connector, LMCache's server, and a node's Redis port.

One server stores values through one node. Another finds them through the other node, after the first server and its engine are
gone with everything that they had in memory.
"""

import ctypes
import json
import os
import re
import select
import subprocess
import sys
import unittest
from pathlib import Path

from weft_kv import ValueClient

from fixture import ClusterFixture
from processes import PATIENCE, Engine, Process, await_that, free_port, listens
from test_vllm import BLOCK, PROMPTS, loadable, tokens

LMCACHE = {"LMCACHE_DISABLE_BANNER": "1", "LMCACHE_TRACK_USAGE": "false", "PYTHONHASHSEED": "0"}


PART = "64KiB"


class Server(Process):
    """LMCache's server, with weft below it."""

    def __init__(self, adapter: str, log: Path) -> None:
        self.port, http = free_port(), free_port()
        # Chunks have the size of a weft block, so that `loadable` holds. The server has its own memory for values in
        # transit.
        args = f"""server --host 127.0.0.1 --port {self.port} --http-port {http} --chunk-size {BLOCK} --l1-size-gb 0.25
            --supported-transfer-mode auto --no-l1-use-lazy --shm-name weft-lmcache-{self.port} --eviction-policy LRU
            --disable-metrics"""
        lmcache = str(Path(sys.executable).parent / "lmcache")
        super().__init__([lmcache, *args.split(), "--l2-adapter", adapter], log, LMCACHE)
        self.wait_until(lambda: listens("127.0.0.1", self.port) and listens("127.0.0.1", http))


class LMCache(ClusterFixture, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for node in (1, 2):
            cls.cluster.configure(
                node, f'[resp]\nlisten = "{cls.cluster.address(node)}:6379"\nmemory = "64MiB"\npart = "{PART}"\n'
            )

    def engine(self, name: str, server: Server | None) -> Engine:
        settings = {}
        if server:
            transfer = {
                "kv_connector": "LMCacheMPConnector",
                "kv_role": "kv_both",
                "kv_connector_extra_config": {"lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": server.port},
            }
            settings = {"kv_transfer_config": transfer, "disable_hybrid_kv_cache_manager": True}
        engine = Engine(self.root / "model", self.root / f"{name}.log", settings, environment=LMCACHE)
        self.addCleanup(engine.stop)
        engine.ready()
        return engine

    def test_values_of_one_server_are_found_by_another_through_the_other_node(self):
        plain = self.engine("plain", None)
        expected = plain.generate(PROMPTS)
        plain.stop()
        ports = [{"type": "resp", "host": self.cluster.address(node), "port": 6379, "num_workers": 2} for node in (1, 2)]
        memory = {"socket": self.cluster.socket(1), "endpoint": "lmcache", "part": PART}
        plugin = {"type": "native_plugin", "module_path": "weft_kv.lmcache", "class_name": "client", "adapter_params": memory}
        found = [loadable(result) for result in expected]

        self.assertEqual(self.through("first", ports[0], expected, values=sum(found) // BLOCK), [0, 0])
        self.assertEqual(self.through("second", ports[1], expected), found)
        # Values that were stored through the Redis port are found through shared memory.
        self.assertEqual(self.through("third", plugin, expected), found)

    def through(self, name: str, adapter: dict, expected: list[dict], values: int = 0) -> list[int]:
        """Number of cached tokens per prompt for a new engine and server. Both end once node 1 has stored `values` values."""
        server = Server(json.dumps(adapter), self.root / f"lmcache-{name}.log")
        self.addCleanup(server.stop)
        try:
            engine = self.engine(name, server)
        except AssertionError as error:
            error.add_note(f"The server's log ends with:\n{server.output()[-2000:]}")
            raise
        results = engine.generate(PROMPTS)
        self.assertEqual(tokens(results), tokens(expected))
        await_that("all is set", lambda: self.cluster.metric(1, "weft_node_resp_set_total") >= values)
        engine.stop()
        server.stop()
        return [result["cached"] for result in results]

    def test_a_redis_url(self):
        """Runs LMCache's own check of a store. Engines that embed LMCache use the store in the same way, but need a GPU."""
        log = self.root / "lmcache-check.log"
        store = {"LMCACHE_REMOTE_URL": f"redis://{self.cluster.address(1)}:6379", "LMCACHE_MAX_LOCAL_CPU_SIZE": "0.1"}
        command = [sys.executable, "-u", "-m", "lmcache.inprocess.v1.basic_check", "--mode", "test_remote", "--num-keys", "5"]
        with log.open("w") as out:
            check = subprocess.Popen(command, stdout=out, stderr=out, env=os.environ | LMCACHE | store)
        # The check hangs when it closes its connections, with any store.
        self.addCleanup(check.wait)
        self.addCleanup(check.kill)

        def passed() -> list[str]:
            return re.findall(r"(\d/5) \|", log.read_text())

        await_that("LMCache asked for nothing, set, asked and got", lambda: len(passed()) == 4)
        self.assertEqual(passed(), ["5/5"] * 4)

    def test_values_by_shared_memory(self):
        client = ValueClient(self.cluster.socket(1), endpoint="values", part=PART, deadline=5.0)
        self.addCleanup(client.close)
        await_that("it is attached", lambda: client.attached)
        ended = select.poll()
        ended.register(client.event_fd(), select.POLLIN)

        def job(number: int) -> list[bool]:
            self.assertTrue(ended.poll(PATIENCE * 1000))
            ((done, well, error, keys),) = client.drain_completions()
            self.assertEqual((done, well, error), (number, True, ""))
            return keys

        values = {"short": b"hello", "long": bytes(range(251)) * 1000}
        as_lmcache_has_them = [(ctypes.c_ubyte * len(value)).from_buffer_copy(value) for value in values.values()]
        self.assertEqual(job(client.submit_batch_set(list(values), as_lmcache_has_them)), [True, True])
        self.assertEqual(job(client.submit_batch_exists(["long", "nothing", "short"])), [True, False, True])
        buffers = [bytearray(len(value)) for value in values.values()]
        self.assertEqual(job(client.submit_batch_get([*values, "short"], [*buffers, bytearray(4)])), [True, True, False])
        self.assertEqual(buffers, list(values.values()))
        self.assertEqual(self.redis(1, "get", "short"), "hello")
        self.assertEqual(self.redis(1, "strlen", "long"), "251000")

    def redis(self, node: int, *words: str) -> str:
        command = ["redis-cli", "-h", self.cluster.address(node), *words]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=PATIENCE).stdout.strip()

    def test_redis_cli(self):
        self.assertEqual(self.redis(1, "ping"), "PONG")
        self.assertEqual(self.redis(1, "set", "greeting", "hello"), "OK")
        self.assertEqual(await_that("the other node finds it", lambda: self.redis(2, "get", "greeting")), "hello")
        self.assertEqual(self.redis(2, "get", "nothing"), "")
        self.assertEqual((self.redis(1, "exists", "greeting"), self.redis(1, "strlen", "greeting")), ("1", "5"))
        self.assertIn("role:master", self.redis(1, "info"))
        self.assertIn("ERR", self.redis(1, "lpush", "list", "1"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
