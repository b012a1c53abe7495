"""The connector's packages depend on each other downhill, and only `internals` goes beyond vLLM's interfaces."""

import ast
import dataclasses
import importlib
import unittest
from pathlib import Path

import weft_kv
from vllm.lora.request import LoRARequest
from weft_kv.vllm.internals import objects

from fixture import Fixture

ROOT = Path(weft_kv.__file__).parent
INTERFACES = ("vllm.config", "vllm.distributed.kv_transfer.kv_connector.v1", "vllm.v1.outputs", "vllm.v1.kv_offload")
WAYS_IN = {"scheduler", "manager", "model_executor", "model_runner"}
"""Attributes that lead to objects of vLLM which the type checker does not know."""
USES = {
    "internals": set(),
    "identity": {"internals", "names", "plan"},
    "worker": {"internals", "names", "plan", "orders"},
    "scheduler": {"internals", "names", "plan", "orders", "identity"},
    "verification": {"internals", "plan", "identity", "scheduler"},
    "offloading": {"internals", "names", "identity", "idle"},
}
RELEASED = """adapters admission announcement backed_blocks checks comparison configuration connector content_by_name contract
core descriptions device device_hashes devices free_pages groups held_pages hooks idle job_thread layers layout loaded loads
lookups media metrics names numbers offloading orders origins pages plan prefills prefix probes rank_orders recalls request_queue
rows samples saves scheduler speed start streams tier tier_events tracked transfers versions weights worker write_backs"""


def nodes(file: Path) -> list[ast.AST]:
    return list(ast.walk(ast.parse(file.read_text())))


def imports(file: Path):
    for node in nodes(file):
        match node:
            case ast.Import(names):
                yield from (one.name for one in names)
            case ast.ImportFrom(module, names):
                yield from (f"{module}.{one.name}" for one in names)
            case ast.Call(ast.Attribute(attr="import_module"), [ast.Constant(name)]):
                yield name


class Sources(unittest.TestCase):
    def test_only_one_package_uses_the_internals_of_vllm(self):
        files = [
            file
            for file in ROOT.rglob("*.py")
            if file.parent.name != "internals" and "sglang" not in {*file.relative_to(ROOT).parts, file.stem}
        ]
        self.assertIn(ROOT / "vllm/connector.py", files)
        for file in files:
            used = {name for name in imports(file) if name.split(".")[0] == "vllm" and not name.startswith(INTERFACES)}
            used |= {node.attr for node in nodes(file) if isinstance(node, ast.Attribute)} & WAYS_IN
            self.assertFalse(used, file)

    def test_packages_depend_downhill(self):
        for package, allowed in USES.items():
            names = [name for file in (ROOT / "vllm" / package).glob("*.py") for name in imports(file)]
            self.assertEqual({name.split(".")[2] for name in names if name.startswith("weft_kv.vllm.")}, {package, *allowed})

    def test_released_paths_lead_to_the_present_modules(self):
        for name in RELEASED.split():
            module = importlib.import_module(f"weft_kv.vllm.{name}")
            self.assertIs(module, importlib.import_module(module.__spec__.name))
            self.assertIs(module, getattr(weft_kv.vllm, name))
            self.assertTrue(module.__doc__, name)


class Running(Fixture):
    def test_no_further_method_is_replaced(self):
        engine = self.engine("one")
        self.cached(engine, [1] * 100)
        core, cache = engine.core, engine.core.scheduler.kv_cache_manager
        owners = core, core.model_executor, core.scheduler, cache, cache.block_pool, engine.worker
        replaced = {name for owner in owners for name in vars(owner) if callable(getattr(type(owner), name, None))}
        self.assertEqual(replaced, {"collective_rpc", "reset_prefix_cache", "_reset_caches", "_finish_pause", "schedule"})

    def test_objects_have_the_members_that_are_declared(self):
        engine = self.engine("one")
        scheduler = engine.core.scheduler
        made = {
            "Request": scheduler.requests[engine.add([1] * 100)],
            "Page": scheduler.kv_cache_manager.block_pool.blocks[1],
            "LoRARequest": LoRARequest("a", 1, "a"),
        }
        classes = vars(importlib.import_module("vllm.v1.core.sched.output")) | vars(
            importlib.import_module("vllm.multimodal.inputs")
        )
        for ours in filter(dataclasses.is_dataclass, vars(objects).values()):
            name = ours.__name__
            members = dir(made[name]) if name in made else classes[name].__dataclass_fields__
            self.assertLessEqual(set(ours.__dataclass_fields__), set(members), name)
