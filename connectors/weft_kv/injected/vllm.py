"""Adds weft's connector to the arguments of vLLM, beside any that they have."""

from __future__ import annotations

import copy
import dataclasses
import importlib
import logging
import sys
from collections.abc import Callable, Mapping
from typing import Any

from weft_kv.injected import failures
from weft_kv.injected.start import Start
from weft_kv.vllm import names
from weft_kv.vllm.internals import versions

logger = logging.getLogger("vllm.weft")


def configure(start: Start, arguments: Any, create: Callable[[], Any]) -> Any:  # noqa: ANN401 - vLLM's
    """Return the configuration with weft if vLLM accepts that, and else the user's."""
    start.await_signal()
    # Otherwise, SIGTERM aborts the requests that run.
    if getattr(arguments, "shutdown_timeout", None) == 0:
        arguments.shutdown_timeout = start.drain_seconds
    given = dict(vars(arguments))
    transfer = given.get("kv_transfer_config")
    if any(name in repr(transfer) for name in ("WeftConnector", "WeftTier")):
        return create()
    if given.get("kv_offloading_size") is not None:
        reason = "--kv-offloading-size replaces all other connectors: leave it out, and give that memory to weft"
    else:
        reason = versions.why_too_old() or start.begin(hosts=given.get("nnodes", 1))
    if not reason:
        try:
            arguments.kv_transfer_config = _with_weft(transfer, start.settings)
            config = create()
        except Exception as error:
            # Pydantic appends the arguments, which may have secrets.
            reason = "vLLM does not take the connector: " + " ".join(str(error).partition(" [type=")[0].split())
            vars(arguments).update(given)
            failures.forget()
        else:
            arguments.kv_transfer_config = transfer
            logger.info("weft: adding the connector to the engine's arguments, as the pod asks")
            return config
    config = create()
    try:
        models = [] if given.get("node_rank") or "--headless" in sys.argv else names.served_names(config)
        start.leave_out(logger, reason, names.address_of(sys.argv), models)
    except Exception:
        logger.exception("weft is off, and the engine runs without it: %s", reason)
    return config


def _with_weft(given: Any, settings: Mapping[str, Any]) -> Any:  # noqa: ANN401 - vLLM's
    """Return a ``KVTransferConfig`` in which weft comes after the connectors of the ``given`` one."""
    weft = {
        "kv_connector": "WeftConnector",
        "kv_connector_module_path": "weft_kv.vllm",
        "kv_role": "kv_both",
        "kv_connector_extra_config": dict(settings),
    }
    config_of = importlib.import_module("vllm.config").KVTransferConfig
    if isinstance(given, Mapping):
        given = config_of(**given)
    if given is None or given.kv_connector is None:
        return config_of(**weft)
    several = copy.deepcopy(given)
    if given.kv_connector != "MultiConnector":
        # vLLM passes the ID on by itself.
        first = {name: value for name, value in dataclasses.asdict(given).items() if name != "engine_id"}
        several.kv_connector = "MultiConnector"
        several.kv_connector_module_path = None
        several.kv_connector_extra_config = {"connectors": [first]}
    several.kv_connector_extra_config["connectors"].append(weft)
    return several
