"""What the linker uses of SGLang's radix tree and requests beyond its interface, as of SGLang 1.0.1."""

# ruff: noqa: ANN401, SLF001 - SGLang has no types here, and no public names for some of this

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final

import torch
from sglang.srt.mem_cache.common import match_kv_cache
from sglang.srt.mem_cache.radix_cache import RadixKey
from sglang.srt.mem_cache.unified_cache.component_type import ComponentType
from sglang.srt.mem_cache.utils import get_storage_hash_str

EVICT: Final = "_evict_device_leaf"
"""The cache's method through which every page of full attention leaves the tree, unless all do."""


class Tree:
    """The tree of one rank. Only its scheduler's thread uses this."""

    def __init__(self, cache: Any) -> None:
        self._cache = cache
        self._core = cache.tree_core
        self.page_size: int = cache.page_size

    def match(self, request: Any) -> range:
        """Return the pages that a request could load after the device's hit. This splits nodes, so all ranks have to call it."""
        vars(request).pop("_compute_max_prefix_len", None)
        request.refresh_fill_ids()
        tokens = request.full_untruncated_fill_ids
        most = request._compute_max_prefix_len(len(tokens))
        match_kv_cache(request, self._cache, tokens, max_prefix_len=most, probe_external=False)
        return range(request.prefix_len // self.page_size, most // self.page_size)

    def limit(self, request: Any, pages: int) -> None:
        """Have a request compute all but so many pages, until the next ``match``."""
        most = min(pages * self.page_size, request._compute_max_prefix_len(len(request.full_untruncated_fill_ids)))
        request._compute_max_prefix_len = lambda _tokens: most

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

    def find(self, names: Collection[str], last: int) -> dict[str, int]:
        """Return the numbers of those of these pages that are on the path to a node."""
        wanted, found = set(names), dict[str, int]()
        for node in self.path_to(last):
            if not wanted.isdisjoint(own := self.names_in(node)):
                firsts = self._core.get_component_device_value(node, ComponentType.FULL)[:: self.page_size].tolist()
                found |= {name: first // self.page_size for name, first in zip(own, firsts, strict=True) if name in wanted}
            if len(found) == len(wanted):
                break
        return found
