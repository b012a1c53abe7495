"""How the node lists an engine: by its name and URL, and with the reason if weft is off there."""

# ruff: noqa: ANN401, PLC0415 - SGLang has no types here, and what is imported late may be what has failed

from __future__ import annotations

from typing import Any

from weft_kv import endpoint, off
from weft_kv.errors import logged
from weft_kv.sglang.log import logger
from weft_kv.sglang.unsupported import UnsupportedError


class Listing:
    """One rank's. ``config``: as SGLang describes the rank to a storage backend, with weft's settings."""

    def __init__(self, scheduler: Any, config: Any) -> None:
        self._scheduler = scheduler
        self._config = config
        self._placed: dict[str, Any] = {}

    def settings(self) -> Any:
        """Return the user's settings, with an ``endpoint`` and a ``url``."""
        given = (getattr(self._config, "extra_config", None) or {}).get("weft", {})
        with logged(logger, "cannot find out where the engine listens: set 'endpoint' and 'url'"):
            from weft_kv.sglang.engine import data_rank

            arguments = self._scheduler.server_args
            address = endpoint.Address(arguments.host, arguments.port, bool(arguments.ssl_certfile))
            # Only the first rank registers the engine. The node does not go by the name that the others give.
            is_first = not self._config.tp_rank and not self._config.pp_rank
            self._placed = self._placed or endpoint.placed(given, address, data_rank(), owner=self if is_first else None)
        return self._placed or given

    def release(self) -> None:
        """Let another engine have the name."""
        endpoint.release(self)

    def report_off(self, where: str, error: Exception) -> None:
        """Say that weft is off because of an error."""
        models: list[str] = []
        extra = self.settings()
        rank = None
        # What has failed may be one of these.
        with logged(logger, "cannot tell routers which models the engine serves"):
            arguments = self._scheduler.server_args
            # Only the node of the first rank registers the engine.
            if self._config.tp_rank or self._config.pp_rank:
                extra = {name: value for name, value in extra.items() if name != "model"}
            else:
                models = [arguments.served_model_name or arguments.model_path]
        with logged(logger, "cannot tell routers the engine's data-parallel rank"):
            from weft_kv.sglang.engine import data_rank

            rank = data_rank()
        if isinstance(error, UnsupportedError):
            off.report(logger, extra, str(error), models=models, data_rank=rank)
        else:
            off.report(logger, extra, f"{where} failed ({type(error).__name__}: {error})", error, models=models, data_rank=rank)
