"""Tells the node which pages SGLang makes of a request that a router has tagged. Routers find the next turn by them.

This runs in the scheduler's thread, and never waits.
"""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sglang.srt.mem_cache import radix_cache

from weft_kv.sglang.log import logger
from weft_kv.sglang.page_names import names_of
from weft_kv.sglang.pools import KV
from weft_kv.sglang.prefills import tag_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from weft_kv._native import Client
    from weft_kv.sglang.hooks import Hooks
    from weft_kv.sglang.session import Session

FINISHING: Final = ("cache_finished_req", "checkpoint")
"""The method of SGLang's cache that gets a request when it has finished: in 0.5, and in 1.0."""


class Announcer:
    """Announces the requests of an engine, in its first rank."""

    def __init__(
        self, scheduler: Any, session: Session, hooks: Hooks, prefills: Callable[[Client, Any], None], *, names_pairs: bool
    ) -> None:
        """``prefills`` announces those of a batch."""
        cache = scheduler.tree_cache
        self._session = session
        self._prefills = prefills
        self._names_pairs = names_pairs
        self._writes_through = getattr(getattr(cache, "cache_controller", None), "write_policy", None) == "write_through"
        self._is_linked = getattr(cache, "linker", None) is not None
        self._has_failed = False
        self._arrived: Any = None
        hooks.add(scheduler, "_prefetch_kvcache", after=self._announce_prompt)
        if session.is_first:
            hooks.add(scheduler, "run_batch", before=self._announce_prefills)
        finishing = next((name for name in FINISHING if hasattr(cache, name)), None)
        self._sees_ends = finishing is not None
        if finishing:
            hooks.add(cache, finishing, before=self._before_caching)

    def add_prompt(self, request: Any) -> None:
        """A request has arrived, and has the key of its pages. SGLang looks it up in its own cache next."""
        self._arrived = request

    def _announce_prompt(self) -> None:
        request, self._arrived = self._arrived, None
        if request is None:
            return
        tag = tag_of(request)
        access = self._session.access(wait=False) if tag else None
        if access and (blocks := self._blocks(request, request.origin_input_ids, access.revision)) is not None:
            # SGLang does not store pages again that it has itself, even if the node has evicted them.
            on_device = request.prefix_len if hasattr(request, "prefix_len") else len(request.prefix_indices)
            is_stored = self._is_linked or (self._writes_through and not on_device and not request.host_hit_length)
            is_stored &= not self._session.settings.require_salt or bool(request._user_cache_salt)  # noqa: SLF001
            access.client.announce_prompt(tag, len(request.origin_input_ids), blocks, stored=is_stored)
            if self._sees_ends:
                request.weft_announced = (tag, len(blocks), access)
            else:
                access.client.announce_response(tag, [])

    def _announce_prefills(self, batch: Any, *_others: Any) -> None:
        if batch.forward_mode.is_extend() and (access := self._session.access(wait=False)):
            self._prefills(access.client, batch)

    def _before_caching(self, request: Any, *_others: Any) -> None:
        if getattr(request, "weft_announced", None) and request.finished():
            tag, prompt_blocks, access = request.weft_announced
            request.weft_announced = None
            # The last token has no KV.
            blocks = self._blocks(request, (request.origin_input_ids + request.output_ids)[:-1], access.revision)
            access.client.announce_response(tag, (blocks or [])[prompt_blocks:])

    def _blocks(self, request: Any, tokens: Any, revision: str | None) -> list[bytes] | None:
        """Return the hashes of the full pages of tokens, by SGLang's own names; ``None`` if it makes them in another way."""
        if self._has_failed:
            return None
        pages = self._session.pages[KV]
        try:
            if hasattr(radix_cache.RadixKey, "from_req"):
                key = radix_cache.RadixKey.from_req(request, tokens, is_bigram=self._names_pairs)
            else:
                key = radix_cache.RadixKey(tokens, is_bigram=self._names_pairs)
            names = names_of(key, request, pages.page_size)
        except Exception as error:
            self._has_failed = True
            logger.warning("weft cannot name the pages of a request, so routers need a tokenizer to find them: %r", error)
            return None
        return pages.hashes(names, revision)
