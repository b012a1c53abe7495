"""The requests of an engine with the tier, and the names of their chunks.

vLLM's key of a chunk covers its tokens and its salt, but adapters and media only by name. Weft adds their content.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from vllm.v1.kv_offload.base import OffloadKey, ReqContext, make_offload_key

from weft_kv._native import BlockHasher, Client
from weft_kv.verdicts import detour
from weft_kv.vllm.identity.origins import Origin, Origins
from weft_kv.vllm.internals import device_hashes
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.internals.objects import Request
from weft_kv.withholding import Withholding


@dataclass(slots=True)
class Chunks:
    """The chunks of one request. Safe from any thread."""

    client: Client
    """For the request's tenant."""
    hasher: BlockHasher
    media: list[tuple[int, bytes]]
    """The first token that depends on each, and its digest."""
    withholding: Withholding
    lenders: list[BlockHasher]
    """Those of the engines from which this one borrows."""
    withheld: dict[OffloadKey, int] = field(default_factory=dict)
    """Chunks that the node has, and that the engine computes to verify them, with their order: vLLM stores them in any."""

    def sources(self, keys: Sequence[OffloadKey], context: ReqContext) -> list[list[bytes]]:
        """Return all hashes under which chunks may be loaded, the engine's own first."""
        names = [key + self._media_in(key, context) for key in keys]
        borrowed = (hasher.named(names) for hasher in self.lenders)
        return [self.hasher.named(names), *filter(self.withholding.verifier.declaration.allows, borrowed)]

    def _media_in(self, key: OffloadKey, context: ReqContext) -> bytes:
        end = context.get_offload_key_position(key) if self.media else None
        return b"".join(digest for first, digest in self.media if end is None or first < end)


@dataclass(slots=True)
class _Tracked:
    request: Request
    origin: Origin
    is_pure: bool
    """Whether all of its KV in the engine is of its origin. Else none is stored."""
    chunks: Chunks | None = None


class Requests:
    """Follows the requests of vLLM's scheduler, in its thread."""

    def __init__(self, core: Core, origins: Origins) -> None:
        self._core = core
        self._origins = origins
        self._tracked: dict[str, _Tracked | None] = {}
        """``None`` for a request that bypasses weft."""
        self._withholding = Withholding(origins.verifier)

    def take_detours(self, request: Request, chunk_hashes: Mapping[int, int]) -> None:
        """Hash a new request around the wrong chunks, for all of vLLM's caches. ``chunk_hashes``: of a chunk, by group."""
        verdicts = self._origins.verifier.verdicts
        verdicts.refresh()
        if not (verdicts.wrong or verdicts.has_questions) or (hasher := self._early_hasher(request)) is None:
            return
        marks: dict[int, bytes] = {}
        while found := self._first_to_avoid(request, hasher, chunk_hashes):
            marks[found[0]] = detour(found[1])
            device_hashes.take_detours(request, marks)

    def _early_hasher(self, request: Request) -> BlockHasher | None:
        """Return the hasher that a new request will probably have. The ranks cannot be asked yet."""
        origins = self._origins
        if request.mm_features or request.prompt_embeds is not None or request.resumable:
            return None
        if request.lora_request is None:
            return origins.present_hasher()
        origin = origins.of(request) if origins.is_at_hand(request) else None
        return None if origin is None else origins.hasher(origin)

    def _first_to_avoid(self, request: Request, hasher: BlockHasher, chunk_hashes: Mapping[int, int]) -> tuple[int, bytes] | None:
        found = []
        for group, each in chunk_hashes.items():
            hashes = hasher.named(make_offload_key(one, group) for one in request.block_hashes[each - 1 :: each])
            if (chunk := self._present().first_to_avoid(hashes)) is not None:
                found.append((chunk * each, hashes[chunk]))
        return min(found, default=None)

    def _present(self) -> Withholding:
        if self._withholding.verifier is not self._origins.verifier:
            self._withholding = Withholding(self._origins.verifier)
        return self._withholding

    def to_load(self, request_id: str) -> Chunks | None:
        """Return the chunks of a request that waits. It begins anew if its origin has changed."""
        tracked = self._track(request_id)
        if tracked is not None and not self._origins.holds(tracked.request, tracked.origin):
            del self._tracked[request_id]
            if (renewed := self._track(request_id)) is not None and renewed.origin != tracked.origin:
                # What it has computed before may still be on its way to the host.
                renewed.is_pure &= not tracked.request.num_preemptions
        return self.known(request_id)

    def to_store(self, request_id: str) -> Chunks | None:
        """Return the chunks of a request, if they may be stored."""
        tracked = self._tracked.get(request_id)
        return self.known(request_id) if tracked is not None and tracked.is_pure else None

    def known(self, request_id: str) -> Chunks | None:
        """Return the chunks of a request, if they have names and are trusted. Safe from any thread."""
        tracked = self._tracked.get(request_id)
        chunks = tracked and tracked.chunks
        return chunks if chunks and chunks.withholding.verifier.may_load else None

    def step_begins(self) -> None:
        """The engine is about to compute the requests that run."""
        running = [request.request_id for request in self._core.running]
        if not running or self._core.is_sleeping:
            return
        self._origins.step_begins(running)
        for request_id in running:
            if (tracked := self._track(request_id)) is not None:
                tracked.is_pure &= self._origins.holds(tracked.request, tracked.origin)

    def finished(self, request_id: str) -> None:
        """A request has ended, and all of its chunks were passed on."""
        self._tracked.pop(request_id, None)

    def _track(self, request_id: str) -> _Tracked | None:
        origins = self._origins
        # Other tiers look up chunks for requests of other engines, whose origin is unknown.
        if request_id not in self._tracked and (request := self._core.requests.get(request_id)) is not None:
            self._tracked[request_id] = None
            if (origin := origins.of(request)) is not None:
                self._tracked[request_id] = _Tracked(request, origin, origins.admit(request, origin, has_own_hit=True))
        tracked = self._tracked.get(request_id)
        if tracked is not None and tracked.chunks is None and origins.holds(tracked.request, tracked.origin):
            tracked.chunks = self._chunks(tracked.request, tracked.origin)
        return tracked

    def _chunks(self, request: Request, origin: Origin) -> Chunks | None:
        hasher, salted = self._origins.hasher(origin), self._origins.hasher(origin, request.cache_salt or "")
        if hasher is None or salted is None:
            return None
        firsts = [feature.mm_position.offset - self._core.config.num_prefill_lookahead_tokens for feature in request.mm_features]
        media = [(first, digest.encode()) for first, digest in zip(firsts, origin.media, strict=True)]
        return Chunks(
            self._origins.client.of(salted.owner), hasher, media, self._present(), self._origins.borrowed_hashers(origin)
        )
