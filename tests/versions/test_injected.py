"""An engine whose arguments say nothing of weft, in a pod that asks for it. `make kubernetes` has real pods."""

import json
import logging
import os
import socket
import urllib.request
from unittest import mock

from vllm.config import KVTransferConfig, set_current_vllm_config
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader import get_model_loader
from weft_kv import endpoint
from weft_kv.injected import failures, start
from weft_kv.vllm import names
from weft_kv.vllm.internals import versions

from fixture import Fixture
from node import await_that

PROMPT = list(range(1, 400))


class Injected(Fixture):
    def setUp(self):
        super().setUp()
        settings = {name: value for name, value in self.node.settings("").items() if name not in {"endpoint", "url"}}
        given = json.dumps({"settings": settings, "container": 0, "drain_seconds": 120})
        self.enterContext(mock.patch.object(start, "VOLUME", self.folder))
        self.enterContext(mock.patch.dict(os.environ, WEFT_INJECTED=given, WEFT_POD_NAME="vllm-0"))

    def configured(self, **arguments):
        """The configuration of a new container, which ends before its engine has started."""
        with mock.patch.dict(os.environ):
            return EngineArgs(model=str(self.model), skip_tokenizer_init=True, **arguments).create_engine_config()

    def test_pods_of_one_name_share_blocks_also_beside_another_connector(self):
        with mock.patch.dict(os.environ, WEFT_POD_NAMESPACE="a"):
            first = self.start(None)
        self.await_attached(first)
        self.cached(first, PROMPT)
        other = {"kv_connector": "ExampleConnector", "kv_role": "kv_consumer"}
        other["kv_connector_extra_config"] = {"shared_storage_path": str(self.folder)}
        several = self.configured(kv_transfer_config=KVTransferConfig(**other)).kv_transfer_config
        theirs, ours = several.kv_connector_extra_config["connectors"]
        self.assertEqual((several.kv_role, theirs | other, ours["kv_connector"]), ("kv_consumer", theirs, "WeftConnector"))
        with mock.patch.dict(os.environ, WEFT_POD_NAMESPACE="b"), mock.patch("sys.argv", ["another"]):
            second = self.start(None)
        self.await_attached(second)
        self.assertEqual(self.cached(second, PROMPT), 384)
        with urllib.request.urlopen(f"http://{self.node.admin}/state") as state:
            self.assertEqual([one["endpoint"] for one in json.load(state)["engines"]], ["vllm-0.a", "vllm-0.b"])

    def test_a_start_after_two_failed_ones_is_without_weft(self):
        self.assertEqual([self.configured().kv_transfer_config is not None for _ in range(4)], [True, True, False, True])
        await_that("the node knows why", lambda: "the last starts with weft have failed" in self.node.log.read_text())

    def test_starts_that_lack_their_weights_do_not_count(self):
        logger = logging.getLogger("engine")
        failures.watch(logger)
        model = mock.Mock(spec=["load_weights", "named_parameters"], load_weights=list, named_parameters=list)
        for _ in range(4):
            with mock.patch.dict(os.environ):
                config = EngineArgs(model=str(self.model), skip_tokenizer_init=True).create_engine_config()
                self.assertIsNotNone(config.kv_transfer_config)
                try:
                    with set_current_vllm_config(config):
                        get_model_loader(config.load_config).load_weights(model, config.model_config)
                except RuntimeError:
                    logger.exception("EngineCore failed to start.")

    def test_a_connector_may_be_given_as_a_dict(self):
        other = {"kv_connector": "ExampleConnector", "kv_role": "kv_both"}
        connectors = self.configured(kv_transfer_config=other).kv_transfer_config.kv_connector_extra_config["connectors"]
        self.assertEqual([one["kv_connector"] for one in connectors], ["ExampleConnector", "WeftConnector"])

    def test_a_launcher_of_its_own_registers_the_port_that_it_has_bound(self):
        with socket.socket() as server, socket.create_server(("127.0.0.1", 0)), mock.patch.dict(os.environ):
            server.bind(("127.0.0.1", 0))
            EngineArgs(model=str(self.model), skip_tokenizer_init=True).create_engine_config()
            self.assertEqual(names.address_of(["serve.py", "--port=1"]), endpoint.Address(*server.getsockname()))

    def test_an_engine_that_takes_no_connector_starts_without(self):
        with mock.patch.dict(os.environ, PYTORCH_CUDA_ALLOC_CONF="expandable_segments:True"):
            config = self.configured()
        self.assertEqual((config.kv_transfer_config, config.shutdown_timeout), (None, 120))
        await_that("the node knows why", lambda: "expandable_segments" in self.node.log.read_text())

    def test_a_version_that_is_too_old_says_so_first(self):
        with mock.patch.object(versions, "running", return_value="0.30.0"), self.assertLogs("vllm.weft", "INFO") as logs:
            self.assertIsNone(self.configured().kv_transfer_config)
        self.assertRegex(logs.output[0], "weft is off.*upgrade vLLM")

    def test_what_the_user_has_set_stays(self):
        config = self.configured(kv_transfer_config=KVTransferConfig(**self.node.engine("own")), shutdown_timeout=7)
        self.assertEqual((config.kv_transfer_config.kv_connector_extra_config["endpoint"], config.shutdown_timeout), ("own", 7))

    def test_long_names_stay_apart_and_the_address_is_of_the_servers_family(self):
        placed = []
        for namespace, host in (("a", ""), ("b", "::")):
            with mock.patch.dict(
                os.environ, WEFT_POD_NAME="x" * 63, WEFT_POD_NAMESPACE=namespace, WEFT_POD_IPS="fd00::7,10.0.0.7"
            ):
                placed.append(endpoint.placed({}, endpoint.Address(host), None, owner=None))
        self.assertEqual([one["url"] for one in placed], ["http://10.0.0.7:8000", "http://[fd00::7]:8000"])
        self.assertEqual([len(name) for name in {one["endpoint"] for one in placed}], [48, 48])
