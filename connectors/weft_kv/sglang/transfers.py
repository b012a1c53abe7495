"""Ends SGLang's prefetches and backups before a flush, an update of the weights, or a release of memory.

SGLang 1.0.1 refuses these while a transfer is open, and a paused scheduler never looks whether one has ended. A trainer would go
on with the KV cache of its old weights.
"""

from __future__ import annotations

import re
import time
from typing import Any, Final

NEEDS_IDLE: Final = re.compile(r"FlushCache|UpdateWeights?From|WeightUpdate|ReleaseMemory")
"""Types of the messages that it refuses."""

POLL_SECONDS: Final = 0.001

POLLS_MAX: Final = 10_000
"""Polls after which SGLang refuses as it would. Each is a collective operation, so ranks count them, and read no clock."""


def end_transfers(scheduler: Any) -> None:  # noqa: ANN401 - SGLang has no types here
    """Wait for the open transfers, unless requests keep the engine busy anyway. Each transfer has a deadline."""
    cache = scheduler.tree_cache
    # The stages of a pipeline get a message one after the other, and so cannot poll together.
    if not hasattr(cache, "transfers_in_flight") or cache.pp_size > 1:
        return
    is_running = not all(request.finished() for request in scheduler.running_batch.reqs)
    if is_running or (scheduler.waiting_queue and not scheduler.pause_state.paused):
        return
    for _ in range(POLLS_MAX):
        if not cache.transfers_in_flight():
            return
        cache.check_hicache_events()
        for request in list(cache.ongoing_prefetch):
            cache.check_prefetch_progress(request)
        time.sleep(POLL_SECONDS)
