"""Orders the blocks that a step completes to be saved, with the tails that later hits will need."""

from __future__ import annotations

from dataclasses import dataclass

from vllm.v1.core.kv_cache_manager import KVCacheManager
from vllm.v1.core.sched.output import SchedulerOutput

from weft_kv.vllm.open_orders import OpenOrders
from weft_kv.vllm.orders import Comparison, SaveOrder, Transfer
from weft_kv.vllm.origins import Origins
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.transfers import Checkpoints, PagedPrefix


@dataclass(slots=True)
class Progress:
    """How far the blocks of a request are saved."""

    saved: int = 0
    """Leading blocks that the node has, or that have an order to save them."""
    withheld: range = range(0)
    """Blocks that the node has, and that the engine computes to verify them. Those before were loaded."""


class Saves:
    """The saves of one engine."""

    def __init__(self, origins: Origins, plan: Plan, cache: KVCacheManager, open_orders: OpenOrders) -> None:
        self._origins = origins
        self._plan = plan
        self._pool = cache.block_pool
        self._open_orders = open_orders
        interval = cache.kv_cache_config.prefix_cache_retention_interval
        self._interval = 1 if interval is None else -(-interval // plan.block_tokens)
        self._has_further_hosts = len({part[0].host for part in plan.parts}) > 1

    def orders(
        self, step: SchedulerOutput, prefix: Prefix, progress: Progress, tokens: range, scope: str | None
    ) -> list[SaveOrder]:
        """Return the order for a request of which the step computes these tokens, if there is anything to save."""
        request, size = prefix.request, self._plan.block_tokens
        # After a failed load the engine computes, and weft saves, again from here on.
        first = min(progress.saved, tokens.start // size)
        end = prefix.complete(tokens.stop)
        if end > first > 0:
            # A save has only the new blocks. Tell the node which prefix they continue, so that it evicts them before that prefix.
            end = self._origins.client.extend(prefix.first(end), first)
        progress.saved = max(first, end)
        offered = step.kv_connector_block_state.boundary_state_offloads.get(request.request_id, [])
        if end <= first and not offered:
            return []

        paged = PagedPrefix(self._plan, prefix.first(end), step.kv_connector_block_state.get_block_ids(request.request_id))
        withheld = range(max(first, progress.withheld.start), min(end, progress.withheld.stop))
        checkpoints = Checkpoints(
            prefix.loadable(request.num_prompt_tokens), request.shared_prefix_boundary // size, self._interval
        )
        kept = self._cached_states(paged, range(first, end))
        for group, page, boundary in offered:
            if boundary % size == 0 and progress.withheld.start < boundary // size <= end:
                kept[boundary // size - 1, group] = page
        transfers = paged.blocks(range(first, end)) + paged.windows(range(first, end), checkpoints) + paged.states(kept)
        if not transfers:
            return []
        compared = paged.blocks(withheld)
        before = prefix.first(first) if self._has_further_hosts else []
        return [SaveOrder(self._keep(transfers + compared, scope), transfers, prefix.owner, before, compared)]

    def _cached_states(self, paged: PagedPrefix, blocks: range) -> dict[tuple[int, int], int]:
        """Return the states after these blocks that are in vLLM's prefix cache. It offers only new ones."""
        kept = {}
        for number, group in enumerate(self._plan.groups):
            for block in blocks if group.is_state else ():
                boundary = (block + 1) * self._plan.block_tokens
                page = paged.tables[number][boundary // group.page_tokens - 1]
                if page and self._pool.blocks[page].block_hash_num_tokens == boundary:
                    kept[block, number] = page
        return kept

    def _keep(self, transfers: list[Transfer], scope: str | None) -> int:
        """Open an order that keeps the pages of transfers in the engine. Returns its number."""
        numbers = dict.fromkeys(page for transfer in transfers for page in transfer.pages_from(0))
        pages = [self._pool.blocks[page] for page in numbers]
        self._pool.touch(pages)
        # That of the weights which have computed them.
        verifier = self._origins.verifier

        def finish(comparisons: list[Comparison]) -> None:
            self._pool.free_blocks(pages[::-1])
            if worst := max(comparisons, key=Comparison.severity, default=None):
                verifier.record(worst.blocks, worst.deviation, worst.tolerance, scope)

        return self._open_orders.open(finish, pages)
