"""Descriptions of weft's blocks in the words of vLLM's KV events, and the events that are made of them.

Dynamo and llm-d continue a prefix from the device into other tiers by the engine's hashes, in blocks of the engine's size. So
an event for a tier differs from the engine's own in its medium, and in that it names no session.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from vllm import envs
from vllm.distributed.kv_events import BlockRemoved, BlockStored, KVCacheEvent, KVEventBatch
from vllm.v1.core import kv_cache_utils
from vllm.v1.request import Request

from weft_kv.vllm.internals import versions
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.internals.kv_cache import KvCache

MEDIA: Final = {"host": "CPU", "disk": "STORAGE"}
"""vLLM's names for a node's tiers."""


class Description(msgspec.Struct, array_like=True):  # type: ignore[call-arg,misc]  # msgspec has no types here
    """The engine's blocks that make one of weft's."""

    hashes: list[Any]
    parent: Any
    tokens: list[int]
    extra_keys: list[Any]
    lookahead: list[list[int]]
    lora_id: int | None
    lora_name: str | None


class Descriptions:
    """Describes the blocks of one engine by its first group with full attention, which is the one that routers follow."""

    def __init__(self, cache: KvCache, block_tokens: int, group: int) -> None:
        self.block_tokens = block_tokens
        self._group = group
        self._kind = cache.manager.kv_cache_event_metadata[group][0]
        self._page_tokens = cache.groups[group].page_tokens
        self._pages = block_tokens // self._page_tokens
        self._hash_tokens = cache.hash_tokens
        self._lookahead = versions.hash_lookahead(cache.manager.block_pool)
        self._version = versions.running()
        self._decoder = msgspec.msgpack.Decoder(Description)

    @property
    def format(self) -> tuple[object, ...]:
        """What engines must have in common to describe a block alike, besides their algorithm for hashes."""
        # vLLM sets it after it has made its scheduler.
        seed = getattr(kv_cache_utils, "NONE_HASH", None)
        sizes = self._page_tokens, self._hash_tokens, self._lookahead
        return Description.__struct_fields__, self._version, seed, envs.VLLM_KV_EVENTS_USE_INT_BLOCK_HASHES, sizes

    def describe(self, request: Request, block: int) -> bytes | None:
        """Describe a block of a request by its position; ``None`` if vLLM has not hashed all of it."""
        size = self._page_tokens
        pages = range(block * self._pages, (block + 1) * self._pages)
        hashes = kv_cache_utils.resolve_block_hashes(request.block_hashes, self._hash_tokens, size)
        if len(hashes) < pages.stop:
            return None
        ends = [(page + 1) * size for page in pages]
        lora = request.lora_request
        description = Description(
            hashes=[kv_cache_utils.maybe_convert_block_hash(hashes[page]) for page in pages],
            parent=kv_cache_utils.maybe_convert_block_hash(hashes[pages.start - 1]) if block else None,
            tokens=request.all_token_ids[pages.start * size : pages.stop * size],
            extra_keys=versions.event_keys(request, ends, size, self._lookahead),
            lookahead=[request.all_token_ids[end : end + self._lookahead] for end in ends if self._lookahead],
            lora_id=lora and lora.adapter_id,
            lora_name=lora and lora.name,
        )
        content: bytes = msgspec.msgpack.encode(description)
        return content

    def events(self, changes: Iterable[tuple[bool, str, bytes, bytes | None, bytes]]) -> list[KVCacheEvent]:
        """Turn what ``TierFeed.take`` returns into events: one for each run of blocks that a tier has got or lost."""
        runs: list[tuple[bool, str, Description]] = []
        by_end: dict[tuple[bool, str, bytes | None], Description] = {}
        for is_stored, tier, block, parent, content in changes:
            description = self._decoder.decode(content)
            if runs and runs[-1][0] != is_stored:
                # No block may get ahead of an earlier event for it.
                by_end.clear()
            if (run := by_end.pop((is_stored, tier, parent), None)) is None:
                run = description
                runs.append((is_stored, MEDIA[tier], run))
            else:
                run.hashes += description.hashes
                run.tokens += description.tokens
                run.extra_keys += description.extra_keys
                run.lookahead += description.lookahead
            by_end[is_stored, tier, block] = run
        return [self._stored(run, medium) if is_stored else self._removed(run, medium) for is_stored, medium, run in runs]

    def _stored(self, run: Description, medium: str) -> BlockStored:
        return BlockStored(
            block_hashes=run.hashes,
            parent_block_hash=run.parent,
            token_ids=run.tokens,
            block_size=self._page_tokens,
            lora_id=run.lora_id,
            medium=medium,
            lora_name=run.lora_name,
            extra_keys=run.extra_keys,
            group_idx=self._group,
            kv_cache_spec_kind=self._kind,
            **({"lookahead_token_ids": run.lookahead} if run.lookahead else {}),
        )

    def _removed(self, run: Description, medium: str) -> BlockRemoved:
        return BlockRemoved(block_hashes=run.hashes, medium=medium, group_idx=self._group)


def publish(core: Core, events: list[KVCacheEvent]) -> None:
    """Hand events to the engine's publisher. Safe from any thread."""
    if events:
        core.scheduler.kv_event_publisher.publish(KVEventBatch(ts=time.time(), events=events))


def publish_pending(core: Core) -> None:
    """Publish the engine's own events now, instead of after its next step."""
    publish(core, core.scheduler.kv_cache_manager.take_events())
