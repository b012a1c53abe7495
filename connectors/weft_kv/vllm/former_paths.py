"""Lets programs import a module by its path in release 03f06e94, which had all of them directly in ``weft_kv.vllm``."""

import importlib
import sys
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

MOVED: Final = {
    "identity": "adapters configuration content_by_name contract origins weights",
    "internals": """core descriptions device_hashes devices free_pages groups hooks layers layout loaded media request_queue
        versions""",
    "scheduler": """admission announcement backed_blocks held_pages loads lookups prefills prefix saves speed tier_events
        tracked transfers write_backs""",
    "verification": "checks probes samples",
    "worker": "comparison device job_thread numbers pages rank_orders rows streams",
}
"""The modules that each package has taken over."""

_PATHS: Final = {f"weft_kv.vllm.{name}": f"weft_kv.vllm.{package}.{name}" for package in MOVED for name in MOVED[package].split()}
_PATHS["weft_kv.vllm.recalls"] = "weft_kv.recalls"


class _Importer(MetaPathFinder, Loader):
    def find_spec(self, fullname: str, *_args: object, **_kwargs: object) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in _PATHS else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(_PATHS[module.__name__])


def install() -> None:
    """Have each former path lead to the same module as the present one."""
    sys.meta_path.append(_Importer())
