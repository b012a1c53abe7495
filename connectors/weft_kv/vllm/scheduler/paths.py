"""What the scheduler's half calls at each stage of a request, and where verification plugs in."""

from __future__ import annotations

from typing import Protocol

from weft_kv.verification import Verifier
from weft_kv.vllm.internals.objects import Request, State
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.tracked import Tracked


class Path(Protocol):
    """The stages of a request, in their order. ``tracked`` is ``None`` while its origin is not known."""

    def arrives(self, request: Request, tracked: Tracked | None, /) -> None:
        """It joins the queue."""

    def match(self, request: Request, tracked: Tracked | None, local_tokens: int) -> int | None:
        """It has its turn. Returns the tokens to load beyond those on the device; ``None`` if it has to wait."""

    def waits(self, request: Request) -> None:
        """It is put off, and will have another turn."""

    def allocated(self, request: Request, tracked: Tracked | None, tokens: int, /) -> None:
        """It has got pages, into which so many tokens are to be loaded."""

    def computes(self, tracked: Tracked, tokens: range, states: list[State], /) -> int | None:
        """A step computes these of its tokens. Returns how far it has to get until the next call; ``None`` for no more."""

    def finished(self, request: Request) -> None:
        """It ends."""


class HiddenPath(Path, Protocol):
    """The path of the requests that weft sends itself."""

    def has(self, request: Request) -> bool:
        """Whether a request is one of these."""

    def before_step(self) -> None:
        """Add new ones to the engine's queue."""

    def abort_all(self) -> None:
        """End all, since they would keep the engine from emptying its cache."""


class Checks(Protocol):
    """What verification does with the hit of a client's request."""

    def end_of_load(self, verifier: Verifier, tracked: Tracked, prefix: Prefix, found: range) -> int | None:
        """Return up to which of the found blocks a request loads. It compares the others. ``None``: it waits for a check."""

    def sample(self, verifier: Verifier, prefix: Prefix, local_tokens: int, loaded_tokens: int, /) -> None:
        """A request gets its hit."""
