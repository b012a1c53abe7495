"""The limit for caches of a size: one LRU pool without duplicates, which all engines read at once, and no restart empties."""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import accumulate


def computed_tokens(prompts: Iterable[Sequence[int]], pool_tokens: float, page_tokens: int) -> int:
    """Count the prompt tokens that are computed. The last one of each prompt always is."""
    pool: OrderedDict[int, None] = OrderedDict()
    computed = 0
    for prompt in prompts:
        pages = (hash(tuple(prompt[end - page_tokens : end])) for end in range(page_tokens, len(prompt) + 1, page_tokens))
        names = list(accumulate(pages, lambda before, page: hash((before, page))))
        # A prompt leaves the pool from its end, so those of its pages that are there have no gaps.
        computed += len(prompt) - page_tokens * sum(name in pool for name in names[: (len(prompt) - 1) // page_tokens])
        for name in reversed(names):
            pool[name] = None
            pool.move_to_end(name)
        while len(pool) * page_tokens > pool_tokens:
            pool.popitem(last=False)
    return computed
