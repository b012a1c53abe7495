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
from typing import Final

from vllm.sampling_params import SamplingParams
from vllm.v1.request import Request, RequestStatus

from weft_kv.vllm import device_hashes
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.request_queue import RequestQueue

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
    hidden: list[bytes] = field(default_factory=list)
    """vLLM's hashes of its blocks, while its lookup must not find them."""
    is_compared: bool = False
    """Whether the comparison is ordered."""
    is_cancelled: bool = False


class Probes:
    """The probes of one engine."""

    def __init__(self, queue: RequestQueue, block_tokens: int, hash_tokens: int) -> None:
        self._queue = queue
        self._block_tokens = block_tokens
        self._hash_tokens = hash_tokens
        self._count = 0
        self._new: list[Probe] = []
        self._in_engine: dict[str, Probe] = {}
        self._open: dict[bytes, Probe] = {}
        """By their last blocks, until there is a result."""

    def of(self, request: Request) -> Probe | None:
        """Return the probe that a request is."""
        return self._in_engine.get(request.request_id)

    def start(self, prefix: Prefix, blocks: range, failed: Callable[[], None], *, is_sample: bool) -> bool:
        """Have these blocks of a prompt computed with the next step. Returns whether there was room, and no such probe."""
        hashes = prefix.first(blocks.stop)[blocks.start :]
        if hashes[-1] in self._open or len(self._open) >= (1 if is_sample else PROBES_MAX):
            return False
        self._count += 1
        request = _front(prefix.request, f"{NAME}{self._count}", prefix.tokens_for(blocks.stop))
        self._open[hashes[-1]] = Probe(request, blocks, hashes, is_sample, failed)
        self._new.append(self._open[hashes[-1]])
        return True

    def hide(self, probe: Probe) -> None:
        """Keep vLLM's next lookup from finding a probe's blocks."""
        probe.hidden = device_hashes.hide(probe.request, probe.blocks.start * self._block_tokens // self._hash_tokens)

    def show(self, probe: Probe) -> None:
        """Undo that, so that vLLM caches the pages under their own hashes."""
        if probe.hidden:
            probe.request.block_hashes[-len(probe.hidden) :] = probe.hidden
            probe.hidden = []

    def end(self, probe: Probe, *, has_result: bool) -> None:
        """A probe's comparison has ended, or there will be none."""
        if self._open.get(probe.hashes[-1]) is probe:
            del self._open[probe.hashes[-1]]
            if not has_result:
                probe.failed()

    def finished(self, request: Request) -> None:
        """A request ends."""
        if (probe := self._in_engine.pop(request.request_id, None)) is not None and not probe.is_compared:
            # One that a pause has aborted is made again when it is needed.
            self.end(probe, has_result=request.status == RequestStatus.FINISHED_ABORTED and not probe.is_cancelled)

    def before_step(self) -> None:
        """Give the engine the new probes, and take the cancelled ones back."""
        if cancelled := [name for name, probe in self._in_engine.items() if probe.is_cancelled]:
            self._queue.abort(cancelled)
        # A data-parallel rank must not compute while the others rest, as they may if it has no requests.
        while self._new and self._queue.has_requests:
            probe = self._new.pop()
            self._in_engine[probe.request.request_id] = probe
            self._queue.add_first(probe.request)

    def abort_all(self) -> None:
        """End all probes, which would keep the engine from emptying its cache."""
        self._new.clear()
        self._open.clear()
        if self._in_engine:
            self._queue.abort(list(self._in_engine))
            self._in_engine.clear()


def _front(request: Request, name: str, tokens: int) -> Request:
    """Return a request for so many tokens of another. Models cannot take a part of their media, so these bring all tokens."""
    has_media = any(feature.mm_position.offset < tokens for feature in request.mm_features)
    pooling = request.pooling_params and request.pooling_params.clone()
    return Request(
        name,
        list(request.all_token_ids[: request.num_tokens if has_media else tokens]),
        None if pooling else SamplingParams(max_tokens=1, temperature=0.0, detokenize=False),
        pooling,
        arrival_time=request.arrival_time,
        mm_features=list(request.mm_features) if has_media else None,
        lora_request=request.lora_request,
        cache_salt=request.cache_salt,
        priority=request.priority,
        block_hasher=request._block_hasher,  # noqa: SLF001 - it has no public name
    )
