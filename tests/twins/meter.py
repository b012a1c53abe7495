"""Counts what the steps of a vLLM cost, by watching its scheduler."""

from collections import Counter


class Meter:
    def __init__(self, scheduler) -> None:
        self.costs: Counter[str] = Counter()
        self._scheduler = scheduler
        self._cache = scheduler.kv_cache_manager
        self._schedule, scheduler.schedule = scheduler.schedule, self._scheduled
        self._allocate, self._cache.allocate_slots = self._cache.allocate_slots, self._allocated

    def take(self) -> Counter[str]:
        costs = self.costs.copy()
        self.costs.clear()
        return costs

    def _scheduled(self, *args):
        step = self._schedule(*args)
        self.costs["computed_tokens"] += step.total_num_scheduled_tokens
        self.costs["preemptions"] += len(step.preempted_req_ids)
        admitted = len(self._scheduler.running) + len(self._scheduler.kv_holding_waiting)
        self.costs["peak_batch"] = max(self.costs["peak_batch"], min(admitted, self._scheduler.max_num_running_reqs))
        # Pages that only a save or an aborted load keeps are not counted: the engine gets them back when it needs them.
        names = [name for name, request in self._scheduler.requests.items() if not request.is_finished()]
        pages = {page for name in names for table in self._cache.get_block_ids(name) for page in table}
        self.costs["peak_pages"] = max(self.costs["peak_pages"], len(pages))
        return step

    def _allocated(self, request, *args, **more):
        pages = self._allocate(request, *args, **more)
        if pages is not None and not request.num_computed_tokens:
            self.costs["requests"] += 1
            self.costs["loaded_tokens"] += more["num_external_computed_tokens"]
            self.costs["missed_tokens"] += (request.num_tokens - 1 - more["num_new_computed_tokens"]) // 64 * 64
        return pages
