"""Gives a ``vllm serve`` that is stopped the time to write back the blocks that only its device has.

Without ``--shutdown-timeout``, vLLM's server aborts its requests and kills the engine core at once (``v1/utils.py``, 0.31 to
0.36). With it, the core first finishes its requests. Each process has its own copy of that setting: weft raises the server's, so
that it waits, and leaves the core's at 0, so that requests end as they do without weft.
"""

# ruff: noqa: ANN401 - vLLM has no types here

from __future__ import annotations

import os
from typing import Any, Final

EXIT_SECONDS: Final = 30
"""Longest that the server waits for its core, unless the user says otherwise: the default grace period of a pod."""

_EXTENDED: Final = "_WEFT_EXTENDED_SHUTDOWN"
"""Variable with the ID of the engine whose timeout is weft's. Its core inherits it. Daemons take `WEFT_…` for settings."""


def extend(config: Any) -> None:
    """Have the server with this configuration wait for its core."""
    if config.shutdown_timeout == 0:
        config.shutdown_timeout = EXIT_SECONDS
        os.environ[_EXTENDED] = config.kv_transfer_config.engine_id


def restore(config: Any) -> bool:
    """Give a core the timeout that the user has set. Returns whether its server has another."""
    # Data-parallel ranks append their numbers.
    is_extended = _EXTENDED in os.environ and bool(config.kv_transfer_config.engine_id.startswith(os.environ[_EXTENDED]))
    if is_extended:
        config.shutdown_timeout = 0
    return is_extended
