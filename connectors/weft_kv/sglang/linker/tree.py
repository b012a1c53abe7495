"""What the linker uses of SGLang's radix tree and requests beyond its interface, as of SGLang 1.0.1 and 1.0.2."""

# ruff: noqa: ANN401, SLF001 - SGLang has no types here, and no public names for some of this

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from typing import Any, Final, NamedTuple

import torch
from sglang.srt.mem_cache.base_prefix_cache import MatchPrefixParams
from sglang.srt.mem_cache.common import match_kv_cache
from sglang.srt.mem_cache.radix_cache import RadixKey
from sglang.srt.mem_cache.unified_cache.component_type import ComponentType
from sglang.srt.mem_cache.utils import get_storage_hash_str

from weft_kv.sglang.pools import KV, STATE, WINDOW

EVICT: Final = "_evict_device_leaf"
"""The cache's method through which every page of full attention leaves the tree, unless all do."""

COMPONENTS: Final = {KV: ComponentType.FULL, WINDOW: ComponentType.SWA, STATE: ComponentType.MAMBA}
"""Those of the tree, by their pools."""

NODE_SHARE: Final = 32
"""A new node is split into parts of at most one in so many of the device's pages. SGLang evicts whole nodes, and makes one of
all that a request has loaded. Else the need for one page would empty those of a long prompt, and wait for their write-back."""


class TailPage(NamedTuple):
    """A state, or a page of a window, that the tree has."""

    pool: str
    name: str
    position: int
    node: int
    indices: torch.Tensor


class Tree:
    """The tree of one rank. Only its scheduler's thread uses this."""

    def __init__(self, cache: Any) -> None:
        self._cache = cache
        self._core = cache.tree_core
        self.page_size: int = cache.page_size
        self.tails = {
            pool: cache.components[kind] for pool, kind in COMPONENTS.items() if pool != KV and kind in cache.components
        }
        """The components that have them, by their pools."""

    @property
    def window(self) -> int:
        """Tokens of the sliding window that a hit needs; 0 if there is none."""
        return int(self.tails[WINDOW].sliding_window_size) if WINDOW in self.tails else 0

    def match(self, request: Any) -> range:
        """Return the pages that a request could load after the device's hit. This splits nodes, so all ranks have to call it."""
        vars(request).pop("_compute_max_prefix_len", None)
        request.refresh_fill_ids()
        tokens = request.full_untruncated_fill_ids
        most = request._compute_max_prefix_len(len(tokens))
        match_kv_cache(request, self._cache, tokens, max_prefix_len=most, probe_external=False)
        return range(request.prefix_len // self.page_size, most // self.page_size)

    def split(self, request: Any, first: int) -> None:
        """Split what a request has inserted from page ``first`` on. All ranks have to call this. A tail serves only whole."""
        if self.tails:
            return
        most = math.ceil(self._cache.token_to_kv_pool_allocator.size / self.page_size / NODE_SHARE)
        for end in range(first + most, self.shared_pages(request), most):
            key = RadixKey.from_req(request, request.full_untruncated_fill_ids, limit=end * self.page_size)
            self._cache.match_prefix(MatchPrefixParams(key=key))

    def limit(self, request: Any, pages: int) -> None:
        """Have a request compute all but so many pages, until the next ``match``."""
        most = min(pages * self.page_size, request._compute_max_prefix_len(len(request.full_untruncated_fill_ids)))
        request._compute_max_prefix_len = lambda _tokens: most

    def with_branch(self, match: Any, pages: int) -> Any:
        """Return a match whose request leaves a checkpoint after so many pages, as if the tree had a branch there."""
        hit, tokens = match.device_prefix_len + match.host_hit_length, pages * self.page_size
        if WINDOW in self.tails and tokens > max(hit, match.swa_branching_seqlen or 0):
            match = match._replace(swa_branching_seqlen=tokens)
        if STATE in self.tails:
            tokens -= tokens % self.tails[STATE].mamba_checkpoint_grid
            if tokens > max(hit, match.mamba_branching_seqlen or 0):
                match = match._replace(mamba_branching_seqlen=tokens)
        return match

    def names(self, request: Any, known: list[str], end: int) -> list[str]:
        """Return the names of a request's pages after the ``known`` ones, up to page ``end``."""
        key = RadixKey.from_req(request, request.full_untruncated_fill_ids)[len(known) * self.page_size : end * self.page_size]
        return list(get_storage_hash_str(key, known[-1] if known else None, page_size=self.page_size)) if len(key) else []

    def shared_pages(self, request: Any) -> int:
        """Count the leading pages of a running request that are the tree's."""
        return int(request.kv.cache_protected_len) // self.page_size

    def indices_of(self, request: Any, pages: range) -> torch.Tensor:
        """Return where a running request has the tokens of these pages."""
        row: torch.Tensor = self._cache.req_to_token_pool.req_to_token[request.kv.req_pool_idx]
        return row[pages.start * self.page_size : pages.stop * self.page_size]

    def names_in(self, node: int) -> list[str]:
        """Return the names of a node's own pages."""
        return list(self._core.get_hash_values(node) or ())

    def parent_of(self, node: int) -> int:
        """Return the node before this one."""
        return int(self._core.get_parent_node_id(node))

    def path_to(self, node: int) -> Iterator[int]:
        """Yield a node and those before it, without the root."""
        while not self._core.is_root(node):
            yield node
            node = self.parent_of(node)

    def tails_of(self, request: Any, first: int) -> list[TailPage]:
        """Return what the tree has for the pages of a running request, from page ``first`` on."""
        found, end = list[TailPage](), self.shared_pages(request)
        for node in self.path_to(request.last_node):
            if end <= first or not self.tails:
                break
            names = self.names_in(node)
            for pool in self.tails:
                indices, size = self._indices(pool, node)
                for back in range(1, min(len(indices) // size, end - first) + 1):
                    found.append(TailPage(pool, names[-back], end - back, node, indices[len(indices) - back * size :][:size]))
            end -= len(names)
        return found[::-1]

    def freed_by(self, pool: str, action: Any) -> torch.Tensor:
        """Return the indices that an action is about to free in a tail's pool. It names a window by those of full attention."""
        indices = torch.cat(action.indices)
        return self.tails[pool]._translate_full_to_swa(indices) if pool == WINDOW else indices

    def find(self, pool: str, names: Collection[str], last: int) -> dict[str, int]:
        """Return the numbers of those of these pages that are on the path to a node."""
        wanted, found = set(names), dict[str, int]()
        for node in self.path_to(last):
            if not wanted.isdisjoint(own := self.names_in(node)):
                indices, size = self._indices(pool, node)
                pairs = zip(reversed(own), reversed(indices[::size].tolist()), strict=False)
                found |= {name: first // size for name, first in pairs if name in wanted}
                wanted.difference_update(own)
            if not wanted:
                break
        return found

    def _indices(self, pool: str, node: int) -> tuple[torch.Tensor, int]:
        """Return the indices that a pool has for the last pages of a node, and how many make a page."""
        indices = self._core.get_component_device_value(node, COMPONENTS[pool])
        return torch.empty(0) if indices is None else indices, 1 if pool == STATE else self.page_size
