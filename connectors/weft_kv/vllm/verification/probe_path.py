"""The path of a probe through the engine: it loads what comes before its blocks, computes these, and has them compared."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from weft_kv.verification import Comparison, Verifier
from weft_kv.vllm.identity.origins import Origins
from weft_kv.vllm.internals import device_hashes
from weft_kv.vllm.internals.objects import Request, State
from weft_kv.vllm.scheduler.backed_blocks import BackedBlocks
from weft_kv.vllm.scheduler.hits import Hits
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.saves import Saves
from weft_kv.vllm.scheduler.tracked import Tracked
from weft_kv.vllm.verification.probes import Probe, Probes


@dataclass(frozen=True, slots=True)
class ProbePath:
    """A ``HiddenPath``."""

    probes: Probes
    origins: Origins
    hits: Hits
    saves: Saves
    backed: BackedBlocks
    block_tokens: int

    def has(self, request: Request) -> bool:
        """Whether a request is a probe."""
        return request.request_id in self.probes.in_engine

    def before_step(self) -> None:
        """Give the engine the new probes, and the node the blocks that are to be compared.

        A full node has dropped those that this engine backs. A recall would come too late: the thread that compares also saves.
        """
        self.probes.before_step()
        for probe in self.probes.in_engine.values():
            if not probe.is_compared:
                self.backed.write_back(filter(None, map(self.backed.by_slot.get, probe.hashes)))

    def abort_all(self) -> None:
        """End all probes."""
        self.probes.abort_all()

    def arrives(self, request: Request, _tracked: Tracked | None) -> None:
        """It waits for its first turn."""
        self.waits(request)

    def match(self, request: Request, tracked: Tracked | None, local_tokens: int) -> int | None:
        """Count the tokens to load before its blocks. It is cancelled if their hashes have changed, or if it costs too much."""
        probe = self.probes.in_engine[request.request_id]
        device_hashes.show(request, probe.hidden)
        probe.hidden = []
        if tracked is not None and self.hits.prefixes.take_detours(tracked):
            return None
        prefix = None if tracked is None else self.hits.prefixes.of(tracked)
        if prefix is None or prefix.first(probe.blocks.stop)[-1] != probe.hashes[-1]:
            self.probes.end(probe, has_result=prefix is not None)
            probe.is_cancelled = True
        if probe.is_cancelled or tracked is None or local_tokens > probe.blocks.start * self.block_tokens:
            return None
        tokens = self._tokens_before(probe.blocks.start, tracked, local_tokens)
        # Without a state or a window before its blocks, a probe has to begin much earlier.
        longest = (self.origins.verifier.longest + 2) * self.block_tokens
        probe.is_cancelled = probe.is_sample and tokens is not None and request.num_tokens - local_tokens - tokens > longest
        return None if probe.is_cancelled else tokens

    def waits(self, request: Request) -> None:
        """Keep vLLM's next lookup from finding its blocks on the device."""
        probe = self.probes.in_engine[request.request_id]
        probe.hidden = device_hashes.hide(request, probe.blocks.start * self.block_tokens // self.hits.cache.hash_tokens)

    def allocated(self, _request: Request, tracked: Tracked | None, tokens: int) -> None:
        """Order its load."""
        if tracked is not None:
            self.hits.load(tracked, tokens)

    def computes(self, tracked: Tracked, tokens: range, _states: list[State]) -> int | None:
        """Order the comparison once a step completes its blocks. Another connector may have loaded them instead."""
        probe = self.probes.in_engine[tracked.request.request_id]
        tracked.progress.has_run |= tokens.start <= probe.blocks.start * self.block_tokens
        if tracked.prefix is None or not tracked.progress.has_run or not self.origins.holds(tracked.request, tracked.origin):
            return None
        if tracked.prefix.complete(tokens.stop) < probe.blocks.stop:
            return 0
        probe.is_compared = True
        prefix = tracked.prefix if probe.borrowed is None else tracked.prefix.borrowed(probe.borrowed)
        self.saves.compare(prefix, probe.blocks, partial(self._compared, probe, prefix, self.origins.verifier))
        return None

    def finished(self, request: Request) -> None:
        """It leaves the engine."""
        self.probes.finished(request)

    def _compared(self, probe: Probe, prefix: Prefix, verifier: Verifier, hashes: list[bytes], result: Comparison | None) -> None:
        if result is None:
            self.probes.end(probe, has_result=False)
            return
        if prefix.is_borrowed:
            verifier.record_borrowed(probe.blocks.stop - len(hashes) + result.right_blocks, result)
            self.probes.end(probe, has_result=result.is_mismatch or result.right_blocks == len(hashes))
            return
        verifier.record(hashes, result, is_traceable=probe.blocks.start > 0)
        self.probes.end(probe, has_result=result.is_mismatch or result.right_blocks == len(probe.blocks))
        if (untraced := verifier.first_untraced(probe.hashes)) is not None:
            self.probes.trace(verifier, prefix, probe.blocks[untraced])

    def _tokens_before(self, end_block: int, tracked: Tracked, local_tokens: int) -> int | None:
        if (prefix := self.hits.begin_turn(tracked, local_tokens)) is None:
            return 0
        blocks = range(min(prefix.lacking(local_tokens).start, end_block), end_block)
        if (found := self.hits.find(prefix, blocks)) is None:
            return None
        return max(0, found.found_blocks * self.block_tokens - local_tokens)
