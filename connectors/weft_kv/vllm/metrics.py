"""Shows weft's hits by tier where users of vLLM look: in its log line ``KV Transfer metrics``, and at its ``/metrics``."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final, Self

from vllm.distributed.kv_transfer.kv_connector.v1.metrics import KVConnectorPromMetrics, KVConnectorStats

TIERS: Final = ("host", "disk", "peer", "object")


class HitStats(KVConnectorStats):  # type: ignore[misc]  # vLLM has no types here
    """Tokens that were loaded, by tier."""

    data: dict[str, int]

    def reset(self) -> None:
        """Begin at zero."""
        self.data = {}

    def aggregate(self, other: Self) -> Self:
        """Add those of a later step."""
        self.data = dict(Counter(self.data) + Counter(other.data))
        return self

    def reduce(self) -> dict[str, int]:
        """Return what the log line shows."""
        return {f"weft_{tier}_tokens": self.data.get(tier, 0) for tier in TIERS}

    def is_empty(self) -> bool:
        """Whether nothing was loaded."""
        return not self.data


class HitMetrics(KVConnectorPromMetrics):  # type: ignore[misc]  # vLLM has no types here
    """The same as a counter of Prometheus."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - as this version of vLLM has them
        super().__init__(*args, **kwargs)
        counter = self._counter_cls(
            name="vllm:weft_loaded_tokens",
            documentation="Prompt tokens that weft has loaded, by the tier that had them.",
            labelnames=[*self._labelnames, "tier"],
        )
        engines = self.per_engine_labelvalues.items()
        self._counters = {(engine, tier): counter.labels(*labels, tier) for engine, labels in engines for tier in TIERS}

    def observe(self, transfer_stats_data: dict[str, int], engine_idx: int = 0) -> None:
        """Count the ``HitStats`` of a step."""
        for tier, tokens in transfer_stats_data.items():
            self._counters[engine_idx, tier].inc(tokens)
