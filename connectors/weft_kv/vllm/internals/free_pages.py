"""vLLM's queue of pages that no request uses. It evicts from the front."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from vllm.v1.core.block_pool import BlockPool
from vllm.v1.core.kv_cache_utils import KVCacheBlock


def coldest_first(pool: BlockPool) -> Iterator[KVCacheBlock]:
    """Yield the free pages in the order in which they will be reused."""
    page = pool.free_block_queue.fake_free_list_head.next_free_block
    while page.next_free_block is not None:
        yield page
        page = page.next_free_block


def hold(pool: BlockPool, pages: Sequence[KVCacheBlock]) -> Callable[[], None]:
    """Keep pages from being reused, as a request does. Returns the function that frees them."""
    pool.touch(pages)
    return lambda: pool.free_blocks(pages[::-1])


def borrow(pool: BlockPool, pages: Sequence[KVCacheBlock]) -> Callable[[], None]:
    """As ``hold``, but free pages get their places in the queue back, as if nobody had used them. This relinks the queue."""
    queue = pool.free_block_queue
    places = []
    for page in pages:
        if (before := page.prev_free_block) is not None:
            places.append((page, before, before.block_hash))
        pool.touch([page])

    def put_back() -> None:
        pool.free_blocks(pages[::-1])
        head, free = queue.fake_free_list_head, queue.num_free_blocks
        for page, before, name in reversed(places):
            if page.ref_cnt == 0:
                queue.remove(page)
                is_there = before.next_free_block is not None and before.block_hash is name
                _insert(page, before if is_there else head)
                queue.num_free_blocks = free

    return put_back


def _insert(page: KVCacheBlock, before: KVCacheBlock) -> None:
    page.prev_free_block, page.next_free_block = before, before.next_free_block
    page.next_free_block.prev_free_block = before.next_free_block = page
