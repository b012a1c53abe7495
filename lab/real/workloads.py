"""What `make rivals` sends, and to engines and caches of which sizes."""

from dataclasses import dataclass, replace

MOVES = 0.05
"""Share of the turns that go to the other host in a disturbed run."""
CONTEXT_TOKENS = 262_144
"""Longest prompt with its response, before it is shrunk."""


@dataclass(frozen=True)
class Workload:
    """Agents whose lengths are divided by `shrink`."""

    shrink: int
    agents: int
    requests: int
    concurrency: int
    device_tokens: int
    step_tokens: int

    @property
    def context_tokens(self) -> int:
        """Room for the longest request."""
        return min(CONTEXT_TOKENS // self.shrink, self.device_tokens)


TINY = Workload(shrink=64, agents=32, requests=600, concurrency=4, device_tokens=10_240, step_tokens=512)
"""For a tiny model, to count tokens."""
SAMPLE = Workload(shrink=128, agents=10, requests=80, concurrency=4, device_tokens=1280, step_tokens=512)
"""For a trained model on a CPU."""
ON_GPU = Workload(shrink=32, agents=48, requests=2400, concurrency=16, device_tokens=40_960, step_tokens=2048)


@dataclass(frozen=True)
class Situation:
    """Sizes of each host, as multiples of the workload's device. If disturbed, turns move, and an engine restarts halfway."""

    title: str
    arms: tuple[str, ...]
    device: int = 1
    memory: float = 1
    drive: int = 0
    is_disturbed: bool = False
    is_unequal: bool = False
    """Every other session is a short chat: the worst case for a balancer that gives sessions to the hosts in turn."""
    is_growing: bool = False
    """The second engine is added halfway."""
    lenders: int = 0
    """Further hosts that have as much memory, and no engine."""


AT_REST = ("sticky", "offloading", "lmcache", "nodes", "weft")
ROUTED = ("sticky", "router", "nodes", "weft")
DISTURBED = ("sticky", "peers", "lmcache", "valkey", "nodes")
SITUATIONS = {
    "fits": Situation("all fits the devices", AT_REST, device=8, memory=8),
    "equal": Situation("memory equals the devices", ("round-robin", "offloading", "lmcache", "lazy", *ROUTED)),
    "larger": Situation("memory is 2.5 times the devices", ("offloading", "lmcache", "lazy", *ROUTED), memory=2.5),
    "eight": Situation("memory is eight times the devices", AT_REST, memory=8),
    "unequal": Situation("equal, agents and short chats", ROUTED, is_unequal=True),
    "growing": Situation("equal, an engine is added", ROUTED, is_growing=True),
    "lenders": Situation("equal, and two hosts that only lend memory", ("nodes", "weft"), lenders=2),
    "fits-disturbed": Situation("all fits, disturbed", ("sticky", "nodes"), device=8, memory=8, is_disturbed=True),
    "equal-disturbed": Situation("equal, disturbed", (*DISTURBED, "lazy"), is_disturbed=True),
    "eight-disturbed": Situation("eight times, disturbed", DISTURBED, memory=8, is_disturbed=True),
    "drive": Situation("equal with an ample drive, disturbed", ("sticky", "nodes"), drive=32, is_disturbed=True),
}

WITH_SGLANG = {
    name: replace(SITUATIONS[name], arms=arms)
    for name, arms in {
        "equal": ("sglang", "hicache", "mooncake", "sglang-storage", "sglang-nodes", "sglang-weft"),
        "larger": ("hicache", "mooncake", "sglang-nodes"),
        "lenders": ("mooncake", "sglang-nodes"),
        "equal-disturbed": ("hicache", "mooncake", "sglang-nodes"),
    }.items()
}
