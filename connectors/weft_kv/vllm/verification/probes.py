"""Probes: requests of weft's own, which compute some blocks of a prompt so that they can be compared with the stored ones.

So no request of a client loses a part of its hit, and blocks can be checked that only the device's prefix cache serves. A probe
has the prompt up to the end of its blocks. Like any request, it finds or loads what comes before them. Nobody gets its output:
vLLM's frontend ignores that of a request which it does not know, as after an abort. It must stay in the step's list, by whose
positions vLLM 0.36 finds the logprobs of the others.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from weft_kv.verification import Verifier
from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.internals.request_queue import RequestQueue, front_of, is_aborted
from weft_kv.vllm.scheduler.prefix import Prefix

PROBES_MAX: Final = 4
"""Maximum number of probes at a time."""

NAME: Final = f"weft-probe-{uuid.uuid4().hex}-"
"""Begins their IDs. No client can guess it."""


@dataclass(slots=True, eq=False)
class Probe:
    """One probe."""

    request: Request
    blocks: range
    hashes: list[bytes]
    """Of those."""
    is_sample: bool
    """Else requests wait for it."""
    failed: Callable[[], None]
    """Called if it ends without a comparison."""
    borrowed: list[bytes] | None
    """The hashes under which its prompt is compared, if not under the engine's own."""
    hidden: list[bytes] = field(default_factory=list)
    """vLLM's hashes of its blocks, while its lookup must not find them."""
    is_compared: bool = False
    """Whether the comparison is ordered."""
    is_cancelled: bool = False


class Probes:
    """The probes of one engine."""

    def __init__(self, queue: RequestQueue) -> None:
        self._queue = queue
        self._count = 0
        self._new: list[Probe] = []
        self.in_engine: dict[str, Probe] = {}
        """By the IDs of their requests."""
        self._open: dict[bytes, Probe] = {}
        """By their last blocks, until there is a result."""

    def start(
        self, prefix: Prefix, blocks: range, failed: Callable[[], None], *, is_sample: bool, borrowed: list[bytes] | None = None
    ) -> bool:
        """Have these blocks of a prompt computed with the next step. Returns whether there was room, and no such probe."""
        hashes = prefix.first(blocks.stop)[blocks.start :]
        if hashes[-1] in self._open or len(self._open) >= (1 if is_sample else PROBES_MAX):
            return False
        self._count += 1
        request = front_of(prefix.request, f"{NAME}{self._count}", prefix.tokens_for(blocks.stop))
        self._open[hashes[-1]] = Probe(request, blocks, hashes, is_sample, failed, borrowed)
        self._new.append(self._open[hashes[-1]])
        return True

    def trace(self, verifier: Verifier, prefix: Prefix, block: int) -> None:
        """Have a prompt computed from its beginning up to a block that has deviated, to find the first wrong one."""
        self.start(prefix, range(block + 1), partial(verifier.end_trace, prefix.hashed(block + 1)[block]), is_sample=False)

    def end(self, probe: Probe, *, has_result: bool) -> None:
        """A probe's comparison has ended, or there will be none."""
        if self._open.get(probe.hashes[-1]) is probe:
            del self._open[probe.hashes[-1]]
            if not has_result:
                probe.failed()

    def finished(self, request: Request) -> None:
        """The request of a probe ends."""
        probe = self.in_engine.pop(request.request_id)
        if not probe.is_compared:
            # One that a pause has aborted is made again when it is needed.
            self.end(probe, has_result=is_aborted(request) and not probe.is_cancelled)

    def before_step(self) -> None:
        """Give the engine the new probes, and take the cancelled ones back."""
        if cancelled := [name for name, probe in self.in_engine.items() if probe.is_cancelled]:
            self._queue.abort(cancelled)
        # A data-parallel rank must not compute while the others rest, as they may if it has no requests.
        while self._new and self._queue.has_requests:
            probe = self._new.pop()
            self.in_engine[probe.request.request_id] = probe
            self._queue.add_first(probe.request)

    def abort_all(self) -> None:
        """End all probes, which would keep the engine from emptying its cache."""
        self._new.clear()
        self._open.clear()
        if self.in_engine:
            self._queue.abort(list(self.in_engine))
            self.in_engine.clear()
