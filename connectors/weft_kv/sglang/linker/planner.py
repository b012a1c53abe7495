"""Decides, in the first rank, what each request loads and checks, and which of its pages are backed."""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

from weft_kv._native import BlockHasher, Client
from weft_kv.misses import Misses
from weft_kv.sglang.linker.backed import BackedPages
from weft_kv.sglang.linker.lookups import LOOKUP_WAIT, Lookups
from weft_kv.sglang.linker.orders import Hit, Scope, WriteBack
from weft_kv.sglang.linker.pool import DevicePool
from weft_kv.sglang.linker.prompt import Prompt
from weft_kv.sglang.linker.tree import TailPage, Tree
from weft_kv.sglang.pools import KV, STATE
from weft_kv.sglang.prefills import tag_of
from weft_kv.sglang.session import Session
from weft_kv.tails import slot_hash
from weft_kv.withholding import Withholding


class Planner:
    """The decisions for one engine. Only its scheduler's thread uses this."""

    def __init__(self, session: Session, client: Client, tree: Tree, pools: dict[str, DevicePool]) -> None:
        page_bytes = pools[KV].page_bytes
        self.backed = BackedPages(client, tree, page_bytes)
        self.lookups = Lookups(client, session.settings.load_deadline)
        self._session = session
        self._client = client
        self._tree = tree
        self._pools = pools
        self._token_bytes = page_bytes / tree.page_size
        self._misses = Misses(tree.page_size)
        self._loaded: set[str] = set()
        """Names of the tree's pages that this engine has not computed itself."""

    def hit(self, request: Any, lacking: range) -> Hit:
        """Plan the hit of a waiting request that could load these pages. SGLang asks again until the request has room."""
        access = self._session.access()
        salt = request._user_cache_salt or ""  # noqa: SLF001 - SGLang adds to the public one for media
        if access is None or (self._session.settings.require_salt and not salt):
            self.forget(request)
            return Hit()
        prompt = _prompt_of(request)
        if prompt is None or prompt.scope.revision != access.revision:
            self.forget(request)
            owner = BlockHasher(self._session.pages[KV].contract, salt=salt).owner
            prompt = request.weft_prompt = Prompt(Scope(access.revision, owner))
        self._name(request, prompt, lacking.stop)
        if (found := self.lookups.found(prompt, lacking)) is None:
            return Hit(is_pending=True)
        withholding = access.comparison.withholding
        if prompt.checked is None or withholding.verifier.is_wary:
            prompt.checked = self._checked(withholding, prompt, range(lacking.start, found))
            self._misses.missed(prompt.names[found:])
        end = min(found, prompt.checked.start) if prompt.checked else found
        checked = tuple(prompt.names[end : min(found, prompt.checked.stop)])
        return Hit(prompt.scope, min(lacking.start, end), end, checked, prompt.matched if prompt.matched > found else 0)

    def record_load(self, request: Any, pages: range, seconds: float) -> None:
        """A request has loaded these pages."""
        if (prompt := _prompt_of(request)) is not None and (lookup := prompt.lookup) is not None:
            tiers = Counter(lookup.tiers[pages.start - prompt.looked_up_from :][: len(pages)])
            prompt.loaded = pages
            prompt.tiers = Counter({tier: count * self._tree.page_size for tier, count in tiers.items()})
            prompt.load_seconds = lookup.seconds + seconds
            self.lookups.release(prompt)
            # With recurrent layers, they enter the tree only with the next state, which a short request never reaches.
            if self._backs(prompt) and STATE not in self._pools:
                self.backed.add_loaded(prompt.scope, prompt.blocks[pages.start : pages.stop])

    def announce(self, batch: Any) -> None:
        """Tell the node where the tokens come from, for the requests of a batch that run for the first time."""
        for request in batch.reqs:
            if (prompt := _prompt_of(request)) is not None and prompt.lookup is not None and prompt.lookup.done:
                self.lookups.release(prompt)
            if hasattr(request, "weft_counted") or str(request.rid).startswith("HEALTH_CHECK"):
                continue
            request.weft_counted = True
            prompt = prompt or Prompt(Scope(None, b""))
            client = self._client.of(prompt.scope.owner) if prompt.scope.owner else self._client
            on_device = max(0, request.cached_tokens - prompt.tiers.total())
            client.announce_prefill(tag_of(request), len(request.origin_input_ids), on_device, prompt.tiers, prompt.load_seconds)

    def extend(self, request: Any, end: int) -> None:
        """A request is about to insert its first ``end`` pages. The node should evict the new ones before their prefix."""
        if (prompt := _prompt_of(request)) is None:
            return
        self.lookups.release(prompt)
        self._name(request, prompt, end)
        first = max(self._tree.shared_pages(request), prompt.loaded.stop)
        if 0 < first < end:
            self._client.extend(prompt.blocks, first, end=end)
        if (rate := self._misses.computed(prompt.names[first:end])) is not None:
            self._client.computes(rate)
            self.backed.budget.prefill_speed = rate * self._token_bytes

    def record_insert(self, request: Any, tails: list[TailPage]) -> None:
        """A request has inserted pages and tails. Each is backed once, or a running request would bring cleared ones back."""
        if (prompt := _prompt_of(request)) is None:
            self._add_tails(None, tails)
            return
        new = range(prompt.inserted, min(self._tree.shared_pages(request), len(prompt.names)))
        prompt.inserted = max(new.start, new.stop)
        self._loaded.update(prompt.names[max(new.start, prompt.loaded.start) : min(new.stop, prompt.loaded.stop)])
        if is_backed := self._backs(prompt):
            self.backed.add(prompt.scope, request.last_node, prompt.names, prompt.blocks, new)
        self._add_tails(prompt if is_backed else None, tails)

    def evict(self, leaf: int) -> list[WriteBack]:
        """Return what has to be written back before a leaf is evicted."""
        if self._loaded:
            self._loaded.difference_update(self._tree.names_in(leaf))
        return self.backed.take_evicted(leaf)

    def forget(self, request: Any) -> None:
        """A request begins anew."""
        if (prompt := _prompt_of(request)) is not None:
            self.lookups.release(prompt)
            request.weft_prompt = None

    def reset(self) -> None:
        """SGLang empties its tree."""
        self.lookups.release_all()
        self.backed.drop_all()
        self._loaded.clear()

    def _backs(self, prompt: Prompt) -> bool:
        prompt.is_backed |= self.backed.is_wanted or prompt.has_gap
        return prompt.is_backed and self._session.settings.write_back and self._session.may_store(prompt.scope.revision)

    def _add_tails(self, backed: Prompt | None, tails: list[TailPage]) -> None:
        """To read their indices waits for the device."""
        if backed is None and not self.backed.has_tails:
            return
        for tail in tails:
            (number,) = self._pools[tail.pool].pages_of(tail.indices)
            if backed is not None and (rule := self._session.groups[tail.pool].tail):
                slots = [slot_hash(backed.blocks[tail.position], slot) for slot in rule.slots]
                self.backed.add_tail(backed.scope, tail, number, slots)
            else:
                self.backed.drop_tail(tail.pool, number)

    def _name(self, request: Any, prompt: Prompt, end: int) -> None:
        if end > len(prompt.names):
            names = self._tree.names(request, prompt.names, end)
            prompt.names += names
            prompt.blocks += self._session.pages[KV].hashes(names, prompt.scope.revision)

    def _checked(self, withholding: Withholding, prompt: Prompt, loaded: range) -> range:
        """A much-used prefix is loaded only once, so later hits on the device count, too, by their last pages."""
        has_tails = bool(self._tree.tails)
        usable = partial(self._checkpoint, prompt, loaded) if has_tails else int
        if not loaded and loaded.stop and prompt.names[loaded.stop - 1] in self._loaded:
            loaded = range(max(0, loaded.stop - 2), loaded.stop)
        return loaded[withholding.shorten(prompt.blocks[loaded.start : loaded.stop], usable, has_tails=has_tails) :]

    def _checkpoint(self, prompt: Prompt, loaded: range, most: int) -> int:
        """Return how many of the loaded pages, up to ``most``, are usable by the tails that the node has at hand."""
        if not loaded or not most:
            return 0
        client = self._session.pages[KV].client.of(prompt.scope.owner)
        lookup = client.lookup_usable(prompt.blocks[: loaded.start + most], LOOKUP_WAIT, skip=loaded.start)
        try:
            return len(lookup) if lookup.wait(self._session.settings.deadline) else 0
        finally:
            lookup.release()


def _prompt_of(request: Any) -> Prompt | None:
    return getattr(request, "weft_prompt", None)
