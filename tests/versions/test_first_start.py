"""What a user meets who sets as little as possible."""

import os
import socket
import subprocess
import sys
import unittest
from unittest import mock

from weft_kv import endpoint
from weft_kv.vllm.identity.contract import derive
from weft_kv.vllm.names import address_of, placed

from fixture import Fixture
from node import await_that
from test_connector import LOADED, PROMPT

SHORTEST = {"kv_connector": "WeftConnector", "kv_role": "kv_both"}


class FirstStart(Fixture):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.dict(os.environ, WEFT_SOCKET=str(self.node.socket)))
        self.enterContext(mock.patch.object(socket, "gethostname", return_value="gpu"))

    def test_two_engines_with_the_shortest_flag_share(self):
        engines = [self.start(dict(SHORTEST)) for _ in range(2)]
        for engine in engines:
            self.await_attached(engine)
        self.assertEqual([self.cached(engine, PROMPT) for engine in engines], [0, LOADED])
        self.assertIn("endpoint=gpu-2", self.node.log.read_text())

    def test_the_plugin_that_names_the_connector_needs_no_library(self):
        code = "import sys; sys.modules['weft_kv._native'] = None; import weft_kv.plugin"
        self.assertEqual(subprocess.run([sys.executable, "-c", code], check=False).returncode, 0)

    def test_names_and_urls_follow_the_command_line_unless_they_are_set(self):
        file = self.folder / "serve.yaml"
        file.write_bytes(b"\xef\xbb\xbfport: 9000\r\n\r\nssl-certfile: cert.pem\r\n")
        for flags, given, expected in (
            ("--port 8001 --host 0.0.0.0", {}, ("gpu-8001", "http://gpu:8001")),
            ("", {}, ("gpu", "http://gpu:8000")),
            ("--host=fd00::7", {}, ("gpu-2", "http://[fd00::7]:8000")),
            (f"--config {file}", {}, ("gpu-9000", "https://gpu:9000")),
            (f"--port=9001 --config {file}", {"url": "http://mine"}, ("gpu-9001", "http://mine")),
            ("--port 8001", {"endpoint": "gpu"}, ("gpu", "http://gpu:8001")),
        ):
            with mock.patch("sys.argv", ["vllm", "serve", "model", *flags.split()]):
                settings = placed(given, None, owner=self)
            self.assertEqual((settings["endpoint"], settings["url"]), expected)
        endpoint.release(self)
        self.assertEqual(placed({}, None, owner=self)["endpoint"], "gpu")
        endpoint.release(self)
        self.assertEqual(address_of(["train.py", "--port", "29500"]), endpoint.Address())

    def test_expandable_segments_are_refused_with_a_remedy(self):
        with mock.patch.dict(os.environ, PYTORCH_CUDA_ALLOC_CONF="expandable_segments:True"):
            self.assertRaisesRegex(ValueError, "WeftConnector.*unset expandable_segments.*cumem", self.start, dict(SHORTEST))

    def test_an_engine_that_returns_routed_experts_runs_without_weft_and_says_why(self):
        def derive_for_experts(config, *args):
            # vLLM accepts the flag only for a model with experts on a GPU.
            with mock.patch.object(config.aux_output_config, "enable_return_routed_experts", new=True):
                return derive(config, *args)

        with mock.patch("weft_kv.vllm.identity.layouts.derive", derive_for_experts):
            self.cached(self.start(dict(SHORTEST)), PROMPT)
        await_that("the node shows it", lambda: "without --enable-return-routed-experts" in self.node.log.read_text())


if __name__ == "__main__":
    unittest.main(verbosity=2)
