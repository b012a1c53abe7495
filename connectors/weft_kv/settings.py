"""Settings of a connector: from the engine's extra configuration, else from the environment, else a default."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Self


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """Settings of a connector. Sizes are bytes, times are seconds."""

    socket: str = "/run/weft/node.sock"
    """Unix socket of the node daemon of this host. Environment: ``WEFT_SOCKET``."""
    endpoint: str = ""
    """Name of this engine replica; for its default see ``weft_kv.endpoint``. Environment: ``WEFT_ENDPOINT``."""
    url: str = ""
    """Base URL of the engine's OpenAI API, as routers reach it; default where it listens. Environment: ``WEFT_URL``."""
    model: str = ""
    """Canonical name of the model; default the first name it is served under. Engines share blocks only under the same name."""
    revision: str = ""
    """Name of the weights, which stands for their checksum where weft cannot read them; default ``weft_kv.fingerprint``."""
    revision_file: str = ""
    """File with a text under which engines share blocks after their cache was cleared, if their checksum has not changed."""
    harmless: Mapping[str, str | None] = field(default_factory=dict)
    """Settings of the engine that count as these values, so that it shares the blocks of others. ``weft doctor`` prints them."""
    tenant: str = ""
    """Tenant whose quota covers the blocks of requests without a cache salt; default none."""
    require_salt: bool = False
    """Neither load nor store blocks of requests without a cache salt: all callers would share them."""
    block_tokens: int = 64
    """Tokens of a weft block. If this is no multiple of the engine's block size, the engine's block size is used."""
    deadline: float = 1.0
    """Longest wait for an answer of the daemon, except to a lookup."""
    load_deadline: float = 2.0
    """Longest a request waits for blocks that have to come from disk or from other nodes."""
    extend_loads: bool = True
    """That time counts from the last block, while loading is faster than computing. Off by default if it is set."""
    write_back: bool = True
    """Let a node that lacks room drop what the engine's device has, and save it again before the device evicts it."""
    staging_bytes: int = 64 << 20
    """Size of each of the buffers, one for loads and one for saves, through which bytes are copied."""

    device_copies: bool = True
    """Copy directly between the KV cache and the node's memory where the layout allows it; else with torch."""
    pinned_bytes: int = 128 << 30
    """Most of the node's memory that a rank registers with its GPU's driver. Each GiB may take 2 MiB of the GPU, and 0.1 s."""
    tails: bool = False
    """Store windows only where prompts end and branch, also for models of which earlier releases have stored all pages."""
    layout: str = ""
    """vLLM: ``newest``, or ``former``, that of earlier releases. Default: the newest, unless the cluster only has the former."""
    verify_share: float = 0.005
    """Tokens that are computed and compared with stored ones, for each loaded token. 0: no samples; 1: every hit."""
    publish_tiers: bool = True
    """If vLLM publishes KV events, add some for the blocks in the node's memory and on its disk."""
    assume_tested: bool = False
    """Use write-backs and hidden requests also with a version of vLLM that weft is not tested with."""

    def __post_init__(self) -> None:
        if self.assume_tested not in (True, False):
            message = f"assume_tested is {self.assume_tested!r}: expected true or false, without quotes"
            raise ValueError(message)
        if self.layout not in ("", "newest", "former"):
            message = f'layout is {self.layout!r}: expected "newest" or "former"'
            raise ValueError(message)
        if not isinstance(self.verify_share, int | float) or not 0 <= self.verify_share <= 1:
            message = f"verify_share is {self.verify_share!r}: expected a number from 0 (never) to 1 (every hit)"
            raise ValueError(message)
        if not isinstance(self.harmless, Mapping) or not all(isinstance(one, str | None) for one in self.harmless.values()):
            message = f'harmless is {self.harmless!r}: expected what `weft doctor` prints, such as {{"version": "0.32.0"}}'
            raise ValueError(message)
        if fixed := sorted(self.harmless.keys() & {"weights", "cleared", "revision"}):
            message = f"harmless has {fixed}: engines share blocks only if they have the same weights"
            raise ValueError(message)
        if not isinstance(self.pinned_bytes, int) or not 0 <= self.pinned_bytes < 1 << 63:
            message = f"pinned_bytes is {self.pinned_bytes!r}: expected a number of bytes, such as {128 << 30} for 128 GiB"
            raise ValueError(message)

    @classmethod
    def read(cls, extra: Mapping[str, Any]) -> Self:
        """Read the engine's extra configuration. Raises ``ValueError`` for an unknown name."""
        known = {field.name for field in fields(cls)}
        if unknown := sorted(set(extra) - known):
            message = f"unknown settings {unknown}: expected some of {sorted(known)}"
            raise ValueError(message)
        host = socket.gethostname()
        environment = {name: os.environ.get(f"WEFT_{name.upper()}") for name in ("socket", "endpoint", "url")}
        values: dict[str, Any] = {name: value for name, value in environment.items() if value} | dict(extra)
        values.setdefault("endpoint", re.sub(r"[^a-z0-9.-]", "-", host.lower()))
        values.setdefault("url", f"http://{host}:8000")
        values.setdefault("extend_loads", "load_deadline" not in values)
        return cls(**values)
