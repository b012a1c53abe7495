"""A rank whose device works as a GPU does: later than it is asked to.

A step is only queued. Its pages are checked and written when it ends, a whole step after the connector's hooks were called.
A page holds a checksum of all tokens up to its end. One rank with tiny pages of full attention stands for all.
"""

from collections import Counter
from functools import partial

import numpy as np
import torch
from engine import NAMES, OLD_OUTPUT, ModelRunnerOutput, Worker
from ranks import declare
from shapes import attention

from clock import Clock
from hosts import Host

PAGE_TOKENS = 64
HEAD = 32
PAGE_BYTES = 2 * PAGE_TOKENS * 2 * HEAD * 4
CONTEXT_MAX = 1 << 17
SAMPLED = 7
"""Every token of every response."""
FACTORS = np.random.default_rng(0).integers(1, 1 << 30, CONTEXT_MAX + 8)
LAUNCH_SECONDS = 0.003
EMPTY_STEP_SECONDS = 0.015
"""A step without tokens, in which the engine only asks for loads and saves that have ended."""


class Device:
    def __init__(self, host: Host) -> None:
        self.host = host
        self.clock = Clock()
        self.idle_at = self.clock.now
        """When all work has ended that is queued now."""
        self.counts: Counter[str] = Counter()
        """Tokens that were computed, loaded and saved."""

    def queue(self, read_tokens: int, counts: list[int]) -> float:
        """Queue a step that computes so many tokens of each request. Returns when it ends."""
        host = self.host
        prefill = sum(count for count in counts if count > 1)
        seconds = host.weights_seconds + read_tokens * host.token_bytes / host.attention_speed
        seconds += (prefill + counts.count(1) / host.grain) / host.prefill_speed
        self.counts["computed"] += prefill
        self.idle_at = max(self.idle_at, self.clock.now) + seconds
        return self.idle_at


class LateRank(Worker):
    def __init__(self, config, device: Device) -> None:
        super().__init__(config, 0)
        self._device = device
        self._tables: dict[str, list[int]] = {}

    def get_kv_cache_spec(self):
        return {NAMES[0]: declare(attention(2, HEAD, "float32"), PAGE_TOKENS, 0)}

    get_kv_cache_layer_configs = get_kv_cache_spec

    def determine_available_memory(self) -> int:
        return 1 << 30

    def allocate(self, declared) -> dict:
        cache = torch.zeros((declared.num_blocks, 2, PAGE_TOKENS, 2 * HEAD))
        self._pages = cache.view(torch.int32).view(len(cache), -1).numpy()
        return {NAMES[0]: cache}

    def launch(self, step):
        """Queue a step, in the order of vLLM's model runner. Returns the function that waits for its output."""
        clock, counts, requests = self._device.clock, step.num_scheduled_tokens, self.core.scheduler.requests
        for name in step.finished_req_ids:
            self.sums.pop(name, None)
            self._tables.pop(name, None)
        if not counts:
            empty = self.connector.no_forward(step)
            clock.run_until(clock.now + EMPTY_STEP_SECONDS)
            return lambda: empty
        self.connector.pre_forward(step)
        starts, begun = self._update(step)
        end = self._device.queue(sum(starts.values()), list(counts.values()))
        for name, count in counts.items():
            tokens = range(starts[name], starts[name] + count)
            clock.at(end, partial(self._attend, self._tables[name], self.sums[name], tokens, is_first=name in begun))
        clock.run_until(clock.now + LAUNCH_SECONDS)
        self.connector.finish_forward()
        take_results = getattr(self.connector, "transfer_results_taker", lambda: None)()
        output = ModelRunnerOutput(
            req_ids=list(counts),
            sampled_token_ids=[[SAMPLED] * (starts[name] + counts[name] >= requests[name].num_tokens) for name in counts],
            kv_connector_output=self.connector.post_forward(step.finished_req_ids),
            **({"req_id_to_index": {name: at for at, name in enumerate(counts)}} if OLD_OUTPUT else {}),
        )

        def result():
            clock.run_until(end)
            if take_results:
                take_results(output)
            return output

        return result

    def _update(self, step) -> tuple[dict[str, int], set[str]]:
        """Take a step's page tables. Returns each request's first token in it, and those that have just got their pages."""
        cached = step.scheduled_cached_reqs
        starts = dict(zip(cached.req_ids, cached.num_computed_tokens, strict=True))
        begun = set(getattr(cached, "resumed_req_ids", ()))
        for name, more in zip(cached.req_ids, cached.new_block_ids, strict=True):
            if more:
                self._tables[name] = ([] if name in begun else self._tables[name]) + more[0]
        for new in step.scheduled_new_reqs:
            request = self.core.scheduler.requests[new.req_id]
            tokens = np.concatenate([request.prompt_token_ids, [SAMPLED] * (request.max_tokens + 2)])
            # With more bits, some would be NaN.
            self.sums[new.req_id] = np.cumsum((tokens + 1) * FACTORS[: len(tokens)]) % (1 << 30)
            self._tables[new.req_id] = list(new.block_ids[0])
            starts[new.req_id] = new.num_computed_tokens
            begun.add(new.req_id)
        return starts, begun

    def _attend(self, table: list[int], sums, tokens: range, *, is_first: bool) -> None:
        """Write the pages of these tokens. A request's first step checks all pages before them, and later steps the last one."""
        first = tokens.start
        if is_first:
            found = self._pages[table[: first // PAGE_TOKENS], -1]
            self.read["wrong"] += int((found != sums[PAGE_TOKENS - 1 : first : PAGE_TOKENS]).sum())
        else:
            self.read["wrong"] += int(self._pages[table[(first - 1) // PAGE_TOKENS], -1] != sums[first - 1])
        for at in range(first // PAGE_TOKENS, -(-tokens.stop // PAGE_TOKENS)):
            self._pages[table[at]] = sums[min(tokens.stop, (at + 1) * PAGE_TOKENS) - 1]
