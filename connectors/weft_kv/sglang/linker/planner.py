"""Decides, in the first rank, what each request loads and checks, and which of its pages are backed."""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

from collections import Counter
from typing import Any

from weft_kv._native import BlockHasher, Client
from weft_kv.misses import Misses
from weft_kv.sglang.linker.backed import BackedPages
from weft_kv.sglang.linker.lookups import Lookups
from weft_kv.sglang.linker.orders import Hit, Scope, WriteBack
from weft_kv.sglang.linker.prompt import Prompt
from weft_kv.sglang.linker.tree import Tree
from weft_kv.sglang.pools import KV
from weft_kv.sglang.prefills import tag_of
from weft_kv.sglang.session import Session
from weft_kv.withholding import Withholding


class Planner:
    """The decisions for one engine. Only its scheduler's thread uses this."""

    def __init__(self, session: Session, client: Client, tree: Tree, page_bytes: int) -> None:
        self.backed = BackedPages(client, tree, page_bytes)
        self.lookups = Lookups(client, session.settings.load_deadline)
        self._session = session
        self._client = client
        self._tree = tree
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
        return Hit(prompt.scope, min(lacking.start, end), end, tuple(prompt.names[end : min(found, prompt.checked.stop)]))

    def record_load(self, request: Any, pages: range, seconds: float) -> None:
        """A request has loaded these pages."""
        if (prompt := _prompt_of(request)) is not None and (lookup := prompt.lookup) is not None:
            tiers = Counter(lookup.tiers[pages.start - prompt.looked_up_from :][: len(pages)])
            prompt.loaded = pages
            prompt.tiers = Counter({tier: count * self._tree.page_size for tier, count in tiers.items()})
            prompt.load_seconds = lookup.seconds + seconds
            self.lookups.release(prompt)
            if self._backs(prompt):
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

    def record_insert(self, request: Any) -> None:
        """A request has inserted pages. Each is backed once, or a running request would bring cleared ones back."""
        if (prompt := _prompt_of(request)) is None:
            return
        new = range(prompt.inserted, min(self._tree.shared_pages(request), len(prompt.names)))
        prompt.inserted = max(new.start, new.stop)
        self._loaded.update(prompt.names[max(new.start, prompt.loaded.start) : min(new.stop, prompt.loaded.stop)])
        if self._backs(prompt):
            self.backed.add(prompt.scope, request.last_node, prompt.names, prompt.blocks, new)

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

    def _name(self, request: Any, prompt: Prompt, end: int) -> None:
        if end > len(prompt.names):
            names = self._tree.names(request, prompt.names, end)
            prompt.names += names
            prompt.blocks += self._session.pages[KV].hashes(names, prompt.scope.revision)

    def _checked(self, withholding: Withholding, prompt: Prompt, loaded: range) -> range:
        """A much-used prefix is loaded only once, so later hits on the device count, too, by their last pages."""
        if not loaded and loaded.stop and prompt.names[loaded.stop - 1] in self._loaded:
            loaded = range(max(0, loaded.stop - 2), loaded.stop)
        return loaded[withholding.shorten(prompt.blocks[loaded.start : loaded.stop], lambda end: end) :]


def _prompt_of(request: Any) -> Prompt | None:
    return getattr(request, "weft_prompt", None)
