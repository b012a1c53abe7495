"""Checks the interface of SGLang that weft uses, method by method, to notice changes. For vLLM, see tests/versions."""

import inspect
import unittest
from dataclasses import fields
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import mock

from sglang.srt.managers.scheduler_components.weight_updater import SchedulerWeightUpdaterManager
from sglang.srt.mem_cache import utils
from sglang.srt.mem_cache.hicache_storage import (
    HiCacheStorage,
    HiCacheStorageConfig,
    PoolHitPolicy,
    PoolTransfer,
    PoolTransferResult,
)
from sglang.srt.mem_cache.pool_host.mha import MHATokenToKVPoolHost
from vllm.distributed.kv_events import ZmqEventPublisher
from weft_kv.settings import Settings
from weft_kv.sglang import WeftStorage
from weft_kv.sglang.contract import check, model_of
from weft_kv.sglang.scheduler import SUSPECT
from weft_kv.sglang.unsupported import UnsupportedError

CONFIG = SimpleNamespace(model_name="org/m-tag-dtype_bfloat16", tp_size=1, pp_size=1)

CLOSE = {"close"}
"""Methods that SGLang calls if they exist."""


LOOPBACK = "tcp://[::ffff:127.0.0.1]:5557"
"""An address at which vLLM listens, instead of connecting to it."""


def parameters(method) -> list[str]:
    return list(inspect.signature(method).parameters)


class Interface(unittest.TestCase):
    def check(self, ours: type, bases: list[type], besides: set[str]):
        for name, method in vars(ours).items():
            if name.startswith("_") or name in besides or not callable(method):
                continue
            with self.subTest(of=ours.__name__, method=name):
                base = next((getattr(base, name) for base in bases if hasattr(base, name)), None)
                self.assertIsNotNone(base, "the engine no longer has it")
                if not isinstance(base, property):
                    self.assertEqual(parameters(method), parameters(base))
        for base in bases:
            self.assertLessEqual(base.__abstractmethods__, vars(ours).keys(), "what has to be overridden")

    def test_overridden_methods_exist_with_the_same_parameters(self):
        self.check(WeftStorage, [HiCacheStorage], CLOSE)

    def test_fields_that_we_read_exist(self):
        self.assertEqual(parameters(MHATokenToKVPoolHost.get_page_buffer_meta), ["self", "indices"])
        read = {
            HiCacheStorageConfig: {
                "tp_size",
                "pp_size",
                "attn_cp_size",
                "dcp_size",
                "model_name",
                "extra_config",
            },
            PoolTransfer: {"name", "host_indices", "keys", "hit_policy"},
            PoolTransferResult: {"kv_hit_pages", "extra_pool_hit_pages", "restorable_prefix_pages"},
        }
        for of, names in read.items():
            with self.subTest(of=of.__name__):
                self.assertEqual(names - {field.name for field in fields(of)}, set())
        self.assertEqual([policy.name for policy in PoolHitPolicy], ["ALL_PAGES", "TRAILING_PAGES", "BLOCK_GROUPS"])

    def test_weft_refuses_sglang_if_page_names_cover_neither_salt_nor_adapter(self):
        seeds = {utils.storage_namespace_seed(adapter, salt) for adapter, salt in product((None, "a", "b"), repeat=2)}
        self.assertEqual(len(seeds), 9)
        with mock.patch.object(utils, "storage_namespace_seed"):
            del utils.storage_namespace_seed
            with self.assertRaisesRegex(UnsupportedError, "do not include salts and adapters"):
                check(None)

    def test_engines_with_other_scales_of_fp8_do_not_share_pages(self):
        layouts = set()
        with TemporaryDirectory() as folder:
            for scales in ("", "[1.0]", "[2.0]"):
                file = Path(folder, "scales.json")
                file.write_text(scales)
                arguments = SimpleNamespace(quantization_param_path=str(file) if scales else None)
                layouts.add(model_of(CONFIG, arguments, None, Settings(revision="r")).layout)
        self.assertEqual(len(layouts), 3)

    def test_routers_know_the_model_by_the_name_that_clients_use(self):
        self.assertEqual(model_of(CONFIG, None, "tag", Settings(revision="r")).served, "org/m")

    def test_every_message_that_updates_weights_is_followed_by_a_checksum(self):
        methods = inspect.getmembers(SchedulerWeightUpdaterManager, inspect.isfunction)
        messages = {method.__annotations__.get("recv_req") for _, method in methods} - {None}
        self.assertEqual({name for name in messages if not SUSPECT.match(name)}, {"GetWeightsByNameReqInput"})

    def test_vllm_listens_at_the_loopback_address_of_our_documentation(self):
        documentation = (Path(__file__).parents[2] / "docs" / "kv-events.md").read_text()
        self.assertTrue(LOOPBACK in documentation)
        self.assertTrue(ZmqEventPublisher._is_bind_endpoint(LOOPBACK))  # noqa: SLF001


if __name__ == "__main__":
    unittest.main(verbosity=2)
