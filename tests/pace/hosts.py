"""Sizes and speeds of engines on GPUs. All speeds are assumptions: see docs/pace.md."""

from dataclasses import dataclass, replace

CORE_SPEED = 10e9
"""Bytes a second that a core copies."""
LINK_SPEED = 50e9
"""Bytes a second over PCIe 5. Two GPUs share a link."""
OF_A_COPY = {"load": 1, "save": 1 / 2, "sum": 1}
"""Speeds of weft's code on one core, as ratios to a plain copy: those of `make speeds`, rounded."""
LOAD_SPEED, SAVE_SPEED, SUM_SPEED = (CORE_SPEED * ratio for ratio in OF_A_COPY.values())
SCAN_SPEED = SUM_SPEED
"""The scan for NaN, too, is as fast as memory is read."""
SEALING_CORES = 8
"""Free cores on which the node sums the blocks of several ranks."""


@dataclass(frozen=True)
class Host:
    """One engine. Bytes and speeds are those of all its ranks together."""

    token_bytes: int
    ranks: int
    device_tokens: int
    """A multiple of 2 ** 17, so that the node's memory needs no rounding."""
    prefill_speed: float
    """Tokens a second."""
    weights_seconds: float
    """What every step takes."""
    attention_speed: float
    """Bytes of KV a second that a step reads."""
    load_speed: float
    save_speed: float
    grain: int = 1
    """Tokens for which each simulated one stands."""

    @property
    def hit_speedup(self) -> float:
        """How many times as fast a long prompt is loaded as it is computed."""
        return self.load_speed / self.token_bytes / self.prefill_speed

    def at_link_speed(self) -> "Host":
        """Return the same host, if copies cost weft's code no time."""
        speed = max(1, self.ranks // 2) * LINK_SPEED
        return replace(self, load_speed=speed, save_speed=speed)

    def coarse(self, grain: int) -> "Host":
        """Return the same host in fewer pages."""
        return replace(
            self,
            token_bytes=self.token_bytes * grain,
            device_tokens=self.device_tokens // grain,
            prefill_speed=self.prefill_speed / grain,
            grain=grain,
        )


def in_turn(*speeds: float) -> float:
    """Return the speed of stages that do not overlap."""
    return 1 / sum(1 / speed for speed in speeds)


LLAMA_70B = Host(
    token_bytes=320 << 10,
    ranks=8,
    device_tokens=11 << 17,
    prefill_speed=20e3,
    weights_seconds=0.015,
    attention_speed=22e12,
    load_speed=4 * LINK_SPEED,
    # Each rank copies its part and looks for NaN in it. Then the node sums the blocks.
    save_speed=in_turn(4 * LINK_SPEED, 8 * SCAN_SPEED, SEALING_CORES * SUM_SPEED),
)
LLAMA_8B = Host(
    token_bytes=128 << 10,
    ranks=1,
    device_tokens=3 << 17,
    prefill_speed=30e3,
    weights_seconds=0.010,
    attention_speed=2.8e12,
    # One of eight engines has pinned little of the node's memory, so four cores copy each block, too.
    load_speed=in_turn(LINK_SPEED, 4 * LOAD_SPEED),
    save_speed=in_turn(LINK_SPEED, 4 * SAVE_SPEED),
)
HOSTS = {
    "70b": LLAMA_70B,
    "70b-one-core": replace(LLAMA_70B, save_speed=in_turn(4 * LINK_SPEED, 8 * SCAN_SPEED, SUM_SPEED)),
    "8b": LLAMA_8B,
    "mla": replace(LLAMA_8B, token_bytes=61 * 576 * 2, device_tokens=5 << 17, prefill_speed=6e3, weights_seconds=0.025),
}
