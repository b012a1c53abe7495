"""How the cluster knows an engine of vLLM and its ranks, also while weft is off."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import yaml

from weft_kv import endpoint
from weft_kv.vllm import bound_address

if TYPE_CHECKING:
    from vllm.config import VllmConfig


def served_names(config: VllmConfig) -> list[str]:
    """Return the names under which clients ask for the model."""
    names = config.model_config.served_model_name
    return [names] if isinstance(names, str) else list(names or [config.model_config.model])


def rank_of(config: VllmConfig) -> int:
    """Return the rank of this worker in its engine."""
    return int(config.parallel_config.rank % config.parallel_config.world_size)


def data_rank_of(config: VllmConfig) -> int | None:
    """Return the number of this engine among the data-parallel ranks behind its URL; ``None`` if it is the only one."""
    parallel = config.parallel_config
    if parallel.data_parallel_external_lb or not is_replica(config.kv_transfer_config.engine_id):
        return None
    return int(parallel.data_parallel_rank_local if parallel.data_parallel_hybrid_lb else parallel.data_parallel_index)


def is_replica(engine_id: str) -> bool:
    """Whether the engine is one of several data-parallel ranks. If the ranks are independent, only its ID shows that."""
    return re.search(r"_dp\d+$", engine_id) is not None


def tier_rank_of(config: VllmConfig) -> int | None:
    """As ``data_rank_of``, for an engine with the tier, where a rank with a URL of its own is number 0."""
    return config.parallel_config.data_parallel_rank_local if is_replica(config.kv_transfer_config.engine_id) else None


def placed(given: Mapping[str, Any], data_rank: int | None, *, owner: object) -> dict[str, Any]:
    """Return the user's settings with the engine's name and URL (``endpoint.placed``)."""
    return endpoint.placed(given, address_of(sys.argv), data_rank, owner=owner)


def address_of(command: list[str]) -> endpoint.Address:
    """Return where a server listens. vLLM does not tell its engine core, but that process inherits the command line."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    for flags in (["--host"], ["--port"], ["--config"], ["--ssl-certfile", "--ssl_certfile"]):
        parser.add_argument(*flags, default=argparse.SUPPRESS)
    # The flags of another program that embeds vLLM may mean anything.
    is_server = command[1:2] == ["serve"] or any(name.endswith("api_server.py") for name in command[:1])
    if not is_server and (bound := bound_address.noted()):
        return endpoint.Address(*bound, has_tls=any(word.startswith(("--ssl-certfile", "--ssl_certfile")) for word in command))
    try:
        options = vars(parser.parse_known_args(command[1:] if is_server else [])[0])
        in_file = yaml.safe_load(Path(options["config"]).read_bytes()) if "config" in options else None
        options = {name.replace("-", "_"): value for name, value in dict(in_file or {}).items()} | options
        return endpoint.Address(options.get("host") or "", int(options.get("port", 8000)), bool(options.get("ssl_certfile")))
    except (argparse.ArgumentError, OSError, ValueError, yaml.YAMLError):
        return endpoint.Address()
