"""What the KV of each request is computed from besides its tokens: weights, adapter and media, by their content."""

from __future__ import annotations

import logging
from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass

from weft_kv._native import BlockHasher, Client, Contract
from weft_kv.attachment import attach
from weft_kv.revision import hasher_of
from weft_kv.settings import Settings
from weft_kv.verification import Verifier
from weft_kv.vllm.identity.adapters import Adapters
from weft_kv.vllm.identity.content_by_name import ContentByName
from weft_kv.vllm.identity.weights import READING_CALLS, Weights
from weft_kv.vllm.internals import media
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.internals.objects import LoRARequest, Request

logger = logging.getLogger("vllm.weft")


@dataclass(frozen=True, slots=True)
class Origin:
    """What a request's KV is computed from."""

    revision: str
    adapter: str
    """Checksum of the adapter; empty for none."""
    media: tuple[str, ...]
    """Digest of each of the request's ``mm_features``."""
    has_stale_media: bool
    """Whether vLLM's encoder cache may have something else for one of the media."""


class Origins:
    """The origins of an engine's requests. It attaches the engine, and keeps the node informed of its identity."""

    def __init__(
        self,
        core: Core,
        settings: Settings,
        contract: Contract,
        data_rank: int | None,
        *,
        offloads: bool = False,
        device_blocks: int = 0,
        only_loads: bool = False,
    ) -> None:
        """``offloads``: vLLM also has a cache in host memory, which it empties only together with external caches."""
        self._core = core
        self._settings = settings
        self._contract = contract
        self._offloads = offloads
        self._only_loads = only_loads
        self._is_clearing = False
        self._is_pausing = False
        self._weights = Weights(core, settings)
        self._adapters = Adapters(core)
        self._of_last_step: object = None
        self._in_prefix_cache = ContentByName()
        self._in_encoder_cache = ContentByName()
        core.observe_calls(self._called)
        core.observe_resets(self._reset)
        core.observe_pauses(self._pausing)
        self._claim = self._weights.revision.claim()
        self.client: Client = attach(
            settings, contract, data_rank=data_rank, identity=self._claim.first, device_blocks=device_blocks
        )
        self._claim.settle(self.client, settings.deadline)
        self.verifier = self._new_verifier()
        """That of the present revision."""

    @property
    def is_attached(self) -> bool:
        """Whether the node is there, and has said under which revision blocks are hashed."""
        return self.client.attached and self._claim.revisions(self.client) is not None

    def is_at_hand(self, request: Request) -> bool:
        """Whether ``of`` need not ask the ranks, which it may do only when the engine is about to compute."""
        return self._weights.is_known and self._adapters.checksum(request.lora_request) is not None

    def of(self, request: Request) -> Origin | None:
        """Return the origin of a request; ``None`` if it has to bypass weft."""
        lora = request.lora_request
        self.refresh([lora] if lora else [])
        revision, adapter = self._weights.revision, self._adapters.checksum(lora)
        digests = [media.digest_of(feature) for feature in request.mm_features]
        are_fresh = [
            # The identifier differs from the hash if the adapter changes the encoder.
            self._in_encoder_cache.record(one.identifier, (revision.digest, digest, one.identifier != one.mm_hash and adapter))
            for one, digest in zip(request.mm_features, digests, strict=True)
        ]
        if self._settings.require_salt and not request.cache_salt:
            return None
        unidentified = {
            "weights": not self._weights.is_known,
            "adapter": adapter is None,
            "media": None in digests,
            "embeddings": request.prompt_embeds is not None,
            "streamed_input": request.resumable,
        }
        if reason := next((reason for reason, applies in unidentified.items() if applies), None):
            self.client.count_unidentified(reason)
            return None
        return Origin(revision.digest, adapter or "", tuple(filter(None, digests)), not all(are_fresh))

    def hasher(self, origin: Origin, salt: str = "") -> BlockHasher | None:
        """Return the hasher of an origin that holds; ``None`` until the node has answered."""
        return self._own_hasher(origin.adapter, salt)

    def borrowed_hashers(self, origin: Origin, salt: str = "") -> list[BlockHasher]:
        """Return the hashers of the engines from which this one borrows."""
        revisions = self._claim.revisions(self.client) if self.verifier.declaration.holds else None
        return [hasher_of(self._contract, one, origin.adapter, salt) for one in revisions.borrowed] if revisions else []

    def present_hasher(self) -> BlockHasher | None:
        """Return the hasher of plain prompts under the last known weights; ``None`` if the engine would load no such block."""
        if self._weights.is_cleared or not self.verifier.may_load:
            return None
        return self._own_hasher("", "")

    def holds(self, request: Request, origin: Origin) -> bool:
        """Whether the engine computes a request from this origin, as far as is known."""
        lora = request.lora_request
        has_adapter = lora is None or self._adapters.checksums.get(lora.lora_int_id, origin.adapter) == origin.adapter
        return has_adapter and self._weights.is_known and origin.revision == self._weights.revision.digest

    @property
    def may_store(self) -> bool:
        """Whether the engine stores what it computes."""
        return not self._only_loads and self.verifier.may_store

    def is_current(self, origin: Origin) -> bool:
        """Whether cached KV of this origin may be saved. A call that puts the weights in doubt may have discarded it, too."""
        return self._weights.is_known and origin.revision == self._weights.revision.digest and self.may_store

    def admit(self, request: Request, origin: Origin, *, has_own_hit: bool) -> bool:
        """A request gets blocks in the engine's cache. Returns whether they are certain to be of its origin."""
        is_fresh = self._in_prefix_cache.record(_name(request.lora_request), (origin.revision, origin.adapter))
        if origin.has_stale_media or (has_own_hit and not is_fresh):
            self.client.count_unidentified("stale_cache")
            return False
        return True

    def step_begins(self, request_ids: Iterable[str]) -> bool:
        """The engine is about to compute these requests, and at least one. Returns whether ``holds`` may answer differently."""
        loras: dict[int, LoRARequest] = {}
        if self._core.config.lora_config is not None:
            requests = self._core.requests
            for request_id in request_ids:
                lora = requests[request_id].lora_request
                if lora is not None and (lora.load_inplace or lora.lora_int_id not in loras):
                    loras[lora.lora_int_id] = lora
        self.refresh(loras.values())
        self._adapters.step_begins(loras.values())
        for lora in (None, *loras.values()):
            self._in_prefix_cache.record(_name(lora), (self._weights.revision.digest, self._adapters.checksum(lora)))
        before = self._of_last_step
        self._of_last_step = self._weights.is_known, self._weights.revision.digest, self._adapters.checksums
        return before != self._of_last_step

    def clear(self) -> None:
        """Forget all earlier blocks: vLLM clears its external caches. A pause only does so in case the weights change."""
        self._is_clearing = True
        if self._is_pausing:
            self._weights.paused()
        else:
            self._weights.suspect(cleared=True)

    def refresh(self, loras: Collection[LoRARequest]) -> None:
        """Read what is in doubt of the weights, and of these adapters. The engine is about to compute with them."""
        if self._weights.refresh():
            self._claim = self._weights.revision.claim()
            self.client.identify(self._claim.first)
            self.verifier = self._new_verifier()
        self.verifier.verdicts.refresh()
        self._adapters.read(loras)

    def _own_hasher(self, adapter: str, salt: str) -> BlockHasher | None:
        revisions = self._claim.revisions(self.client)
        return hasher_of(self._contract, revisions.own, adapter, salt) if revisions else None

    def _new_verifier(self) -> Verifier:
        share, borrows = self._settings.verify_share, self._weights.revision.lenders is not None
        return Verifier(self.client, share, self._contract.block_tokens, logger, borrows=borrows)

    def _called(self, method: str) -> None:
        self._weights.called(method)
        if method not in READING_CALLS:
            self._adapters.suspect()
        if method == "reset_encoder_cache" and not self._in_prefix_cache.contents:
            self._in_encoder_cache = ContentByName()

    def _pausing(self, is_pausing: bool) -> None:  # noqa: FBT001 - a callback
        self._is_pausing = is_pausing

    def _reset(self, succeeded: bool) -> None:  # noqa: FBT001 - a callback
        self._weights.suspect()
        self._adapters.suspect()
        if succeeded and (self._is_clearing or not self._offloads):
            self._in_prefix_cache = ContentByName()
        self._is_clearing = False


def _name(lora: LoRARequest | None) -> Hashable:
    """Return what vLLM's block hashes have of an adapter."""
    return None if lora is None else (lora.lora_name, lora.lora_path)
