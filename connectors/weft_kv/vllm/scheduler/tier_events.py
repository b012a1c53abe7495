"""Publishes what the node stores and evicts among the engine's own KV events, for routers such as Dynamo's and llm-d's.

A thread hands them to vLLM's publisher. vLLM asks connectors for events only after a step, and an idle engine has none, while
the other engines of its host fill the node.
"""

from __future__ import annotations

import hashlib
import logging
import threading
from typing import Final

from weft_kv._native import TierFeed
from weft_kv.settings import Settings
from weft_kv.vllm.identity.origins import Origins
from weft_kv.vllm.internals.core import Core
from weft_kv.vllm.internals.descriptions import Descriptions, publish, publish_pending
from weft_kv.vllm.internals.kv_cache import KvCache
from weft_kv.vllm.names import served_names
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.prefix import Prefix

logger = logging.getLogger("vllm.weft")

PAUSE: Final = 0.1
"""Seconds between questions to the node."""

BATCH_BLOCKS: Final = 256
"""Blocks in a batch of events. The scheduler waits for the interpreter while a batch is made."""

BATCH_PAUSE: Final = 0.01
"""Seconds after a full batch, in which the scheduler has the interpreter."""


class TierEvents:
    """The events of one engine."""

    def __init__(self, core: Core, descriptions: Descriptions, origins: Origins, settings: Settings) -> None:
        self._core = core
        self._descriptions = descriptions
        self._origins = origins
        self._feed = TierFeed(origins.client)
        self._probe = [0] * descriptions.block_tokens
        algorithm = core.config.cache_config.prefix_caching_hash_algo
        self._audience = algorithm, served_names(core.config), settings.tenant, settings.require_salt
        self._following = threading.Lock()
        self._has_computed = False
        self._is_off = False
        self._closed = threading.Event()
        core.observe_resets(self._reset)
        threading.Thread(target=self._run, name="weft-events", daemon=True).start()

    @classmethod
    def of(cls, core: Core, cache: KvCache, plan: Plan, origins: Origins, settings: Settings) -> TierEvents | None:
        """Begin to publish, if the engine publishes events of its own that routers can follow."""
        group = next((number for number, one in enumerate(plan.groups) if one.reach is None), None)
        if not settings.publish_tiers or not cache.has_events or group is None:
            return None
        logger.info("weft: publishing KV events for the node's memory (CPU) and disk (STORAGE)")
        return cls(core, Descriptions(cache, plan.block_tokens, group), origins, settings)

    def step_begins(self) -> None:
        """The engine is about to compute."""
        if not self._has_computed:
            # Routers subscribe once the engine has started, and so have missed what it has published until then.
            self._has_computed = True
            self._feed.repeat()

    def describe(self, prefix: Prefix, blocks: range) -> None:
        """Describe blocks of a request that the node has, or that have an order to save them."""
        self._follow()
        hashes = prefix.hashed(blocks.stop)
        for at in self._feed.undescribed(hashes[blocks.start : blocks.stop]):
            block = blocks[at]
            if (content := self._descriptions.describe(prefix.request, block)) is not None:
                self._feed.describe(hashes[block], hashes[block - 1] if block else None, block, content)

    def turn_off(self) -> None:
        """Publish that all blocks are gone: the engine loads none any more."""
        self._is_off = True

    def close(self) -> None:
        """End the thread."""
        self._closed.set()

    def _follow(self) -> None:
        """Follow the blocks of engines that hash and describe them alike, and serve the same clients."""
        with self._following:
            hasher = None if self._is_off else self._origins.present_hasher()
            common = hasher and (hasher.hash(self._probe), self._descriptions.format, self._audience)
            self._feed.follow(hashlib.sha256(repr(common).encode()).digest() if common else None)

    def _reset(self, succeeded: bool) -> None:  # noqa: FBT001 - a callback
        # llm-d takes `AllBlocksCleared` for all tiers. vLLM would publish that only after its next step.
        if succeeded:
            publish_pending(self._core)
            self._feed.repeat()

    def _run(self) -> None:
        is_full = False
        try:
            while not self._closed.wait(BATCH_PAUSE if is_full else PAUSE):
                if self._core.has_started:
                    self._follow()
                    changes = self._feed.take(BATCH_BLOCKS)
                    is_full = len(changes) == BATCH_BLOCKS
                    publish(self._core, self._descriptions.events(changes))
        except ReferenceError:
            logger.debug("weft: the engine is gone")
        except Exception:
            # vLLM closes its publisher just before its connectors.
            if not self._closed.wait(5):
                logger.exception("weft publishes no more KV events, so routers keep what they know of the node's blocks")
