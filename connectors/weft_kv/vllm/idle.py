"""Stand-ins for the connector and the tier in a vLLM that weft does not know: vLLM runs, and weft does nothing but say so.

vLLM imports both while it reads its configuration, where an exception would keep it from starting. So what it imports is loaded
by ``load``.
"""

from __future__ import annotations

import importlib
import logging
import sys
from typing import TYPE_CHECKING, Any

from weft_kv import off
from weft_kv.errors import logged
from weft_kv.vllm import names
from weft_kv.vllm.internals import hooks, versions
from weft_kv.vllm.internals.core import Core, UnsupportedError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

logger = logging.getLogger("vllm.weft")


def load(module: str, name: str, otherwise: Callable[[Exception], type]) -> type:
    """Return a class of ours, or what ``otherwise`` returns if it does not fit this vLLM."""
    try:
        found: type = getattr(importlib.import_module(module), name)
        hooks.check(found)
    except Exception as error:
        return otherwise(error)
    return found


def connector(error: Exception) -> type:
    """Return a connector that does nothing because of ``error``."""
    base, hybrid, metadata = (_in_vllm(name) for name in ("KVConnectorBase_V1", "SupportsHMA", "KVConnectorMetadata"))

    def init(self: Any, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - unknown classes
        base.__init__(self, *args, **kwargs)
        config = next(one for one in (*args, *kwargs.values()) if hasattr(one, "kv_transfer_config"))
        if self.role.name != "WORKER":
            _report(config, config.kv_transfer_config.kv_connector_extra_config, _reason(error), is_connector=True)

    answers = {
        "build_connector_meta": metadata(),
        "get_num_new_matched_tokens": (0, False),
        "request_finished": (False, None),
        "request_finished_all_groups": (False, None),
    }
    return _complete("WeftConnector", (base, hybrid), {"__init__": init, "requires_kv_delivery": False}, answers)


def tier(error: Exception) -> type:
    """Return a tier that has no chunks, and takes none, because of ``error``."""
    base, result, lookup, context = (
        _in_vllm(name) for name in ("SecondaryTierManager", "JobResult", "LookupResult", "RequestOffloadingContext")
    )

    def init(self: Any, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - unknown classes
        inherited, settings = hooks.split_arguments(base, kwargs)
        base.__init__(self, *args, **inherited)
        self.jobs = []
        _report(None, settings, _reason(error), is_connector=False)

    def submit(self: Any, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - unknown classes
        self.jobs += [one.job_id for one in (*args, *kwargs.values()) if hasattr(one, "job_id")]

    def ended(self: Any, *_args: object, **_kwargs: object) -> list[Any]:  # noqa: ANN401 - unknown classes
        jobs, self.jobs = self.jobs, []
        return [result(job_id=job, success=False) for job in jobs]

    members = {"__init__": init, "submit_store": submit, "submit_load": submit, "get_finished_jobs": ended}
    return _complete("WeftTier", (base,), members, {"lookup": lookup.MISS, "on_new_request": context()})


def report_failure(config: Any, settings: Mapping[str, Any], where: str, error: Exception, *, is_connector: bool = False) -> None:  # noqa: ANN401
    """Report that weft is off because of an error. ``config``: the engine's; ``None`` for that of the engine that is starting."""
    if isinstance(error, UnsupportedError):
        _report(config, settings, str(error), is_connector=is_connector)
    else:
        reason = f"{where} failed ({type(error).__name__}: {error}); {versions.advice()}"
        _report(config, settings, reason, error, is_connector=is_connector)


def _report(config: Any, settings: Mapping[str, Any], reason: str, error: Exception | None = None, *, is_connector: bool) -> None:  # noqa: ANN401
    models, data_rank = [], None
    with logged(logger, "cannot tell routers which models the engine serves"):
        config = config or Core().config
        models = names.served_names(config)
        data_rank = names.data_rank_of(config) if is_connector else names.tier_rank_of(config)
        # The report lasts as long as the process.
        settings = names.placed(settings, data_rank, owner=off)
    off.report(logger, settings, reason, error, models=models, data_rank=data_rank)


def _reason(error: Exception) -> str:
    """Say what is wrong with this vLLM, and which versions work."""
    return f"weft_kv does not know this version of vLLM ({type(error).__name__}: {error}): {versions.advice()}"


def _complete(name: str, bases: tuple[Any, ...], members: Mapping[str, Any], answers: Mapping[str, Any]) -> type:
    """Create a class that implements whatever ``bases`` leave abstract, with constant answers."""
    missing = {method for base in bases for method in getattr(base, "__abstractmethods__", ())} - members.keys()
    return type(name, bases, {method: _constant(answers.get(method)) for method in missing} | dict(members))


def _constant(answer: Any) -> Callable[..., Any]:  # noqa: ANN401 - whatever it is
    return lambda *_, **__: answer


def _in_vllm(name: str) -> Any:  # noqa: ANN401 - a class of vLLM
    """Return a class that vLLM has loaded, in whatever module it is now."""
    modules = [module for path, module in sorted(sys.modules.items()) if path.startswith("vllm.")]
    found = (getattr(module, "__dict__", {}).get(name) for module in modules)
    return next((one for one in found if isinstance(one, type)), object)
