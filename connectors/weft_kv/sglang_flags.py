"""The arguments with which SGLang uses weft: as its host tier, or as the storage below its own."""

from __future__ import annotations

import argparse
import json
import logging
import re
from collections.abc import Callable
from importlib import metadata
from typing import Any, Final

logger = logging.getLogger("sglang.weft")

PAGE_TOKENS: Final = 64
"""A page is a block of weft. SGLang's default of one token would make each a few kilobytes."""

EXCLUSIVE: Final = ("hicache_storage_backend", "disable_radix_cache", "enable_lmcache", "enable_unified_cache_external_linker")
"""Arguments with which SGLang takes no further storage."""

NEED_STORAGE: Final = (
    "enable_hierarchical_cache",
    "speculative_algorithm",
    "radix_cache_backend",
    "enable_kv_cache_sharding",
    "enable_unified_memory",
    "enable_hisparse",
    "enable_page_major_kv_layout",
    "enable_dsa_cache_layer_split",
)
"""Arguments with which SGLang would start, but weft cannot be its host tier."""

SCALED: Final = re.compile("fp4|mxfp8")
"""Matches the types of KV that have scales in buffers of their own."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add ``--weft`` to SGLang's command line."""
    text = 'Keep the KV cache in this host\'s weft node. Takes optional settings, such as \'{"socket": "/run/weft/node.sock"}\'.'
    parser.add_argument("--weft", nargs="?", const={}, type=_settings, metavar="JSON", help=text)


def conflict(given: dict[str, Any]) -> str:
    """Return why an engine with these arguments cannot use weft, if that is so."""
    if name := next(filter(given.get, EXCLUSIVE), None):
        return f"SGLang takes no further storage with {_flag(name)}: leave that out"
    if given.get("disaggregation_mode") == "decode":
        return "an SGLang that only decodes has no prefix cache: remove --weft, or the label weft/inject from its pod"
    return ""


def choose(given: dict[str, Any], settings: dict[str, Any], refusal: Callable[[dict[str, Any]], str]) -> dict[str, Any] | str:
    """Return the arguments that load weft's linker, or else its storage backend, or else why the engine can use neither.

    ``refusal`` tells why SGLang would not start with some further arguments.
    """
    if reason := conflict(given) or _hash_failure():
        return reason
    tier, storage = for_host_tier(given, settings), for_storage(given, settings)
    obstacle = _obstacle(given, settings)
    if not (reason := obstacle or refusal(tier)):
        return tier
    if not (refused := refusal(storage)):
        logger.warning("weft is the storage below SGLang's own host cache, instead of its host tier, because of %s", reason)
        return storage
    if not refusal({}):
        return f"SGLang would not start with it, because of {refused}"
    # It fails without weft, too. Either it says why, or its launcher has yet to fetch the model.
    return storage if obstacle else tier


def for_host_tier(given: dict[str, Any], settings: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments that load weft's linker."""
    linker = {"linker": "WeftLinker", "linker_module_path": "weft_kv.sglang.linker", "linker_extra_config": settings}
    return {
        "page_size": given["page_size"] or PAGE_TOKENS,
        "enable_unified_cache_external_linker": True,
        "unified_cache_external_linker_backend": "dynamic",
        "unified_cache_external_linker_config": linker,
    }


def for_storage(given: dict[str, Any], settings: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments that load weft's storage backend."""
    backend = {"backend_name": "weft", "module_path": "weft_kv.sglang", "class_name": "WeftStorage", "interface_v1": 1}
    return {
        "page_size": given["page_size"] or PAGE_TOKENS,
        "enable_hierarchical_cache": True,
        "hicache_storage_backend": "dynamic",
        "hicache_storage_backend_extra_config": json.dumps(backend | {"weft": settings}),
    }


def _hash_failure() -> str:
    """SGLang 1.0.1 compiles the function that names pages. Where it cannot, it stops if it has a storage backend."""
    try:
        from sglang.srt.mem_cache.cpp_utils.native_hash import ensure_native_hash  # noqa: PLC0415 - not in every version

        ensure_native_hash()
    except ImportError:
        return ""
    except RuntimeError as error:
        needs = "a C++ compiler, ninja, the headers of Python and OpenSSL, and a writable ~/.cache or TORCH_EXTENSIONS_DIR"
        return f"SGLang cannot compile its hash of pages, for which it needs {needs}: {str(error.__cause__ or error)[-300:]!r}"
    return ""


def _obstacle(given: dict[str, Any], settings: dict[str, Any]) -> str:
    if not (version := metadata.version("sglang")).startswith("1.0."):
        return f"SGLang's version, {version}"
    if names := [*filter(given.get, NEED_STORAGE), *(name for name in ("pp_size", "nnodes") if given[name] > 1)]:
        return _flag(names[0])
    if SCALED.search(given["kv_cache_dtype"]):
        return f"--kv-cache-dtype {given['kv_cache_dtype']}"
    if (device := _device(given)) not in {"cuda", "cpu"}:
        return f"its device, {device}"
    return "the setting 'harmless'" if settings.get("harmless") else ""


def _device(given: dict[str, Any]) -> str:
    import torch  # noqa: PLC0415 - SGLang has imported it by now

    if torch.version.hip:
        return "hip"
    return str(given["device"] or torch.accelerator.current_accelerator() or "cpu").partition(":")[0]


def _settings(text: str) -> dict[str, Any] | None:
    """A file of arguments passes ``weft: true`` as a value."""
    try:
        value = json.loads(text.lower() if text in {"True", "False"} else text)
    except ValueError:
        value = None
    if isinstance(value, bool):
        return {} if value else None
    if not isinstance(value, dict):
        message = f"""expected nothing, or a JSON object such as '{{"socket": "/run/weft/node.sock"}}', but got {text!r}"""
        raise argparse.ArgumentTypeError(message)
    return value


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"
