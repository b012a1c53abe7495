"""Has the blocks of requests checked by probes: before they are used if they are suspect, else as samples beside the request."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from weft_kv.verification import Verifier
from weft_kv.vllm.prefix import Prefix
from weft_kv.vllm.probes import Probes
from weft_kv.vllm.samples import Samples


class Checks:
    """The checks of one engine."""

    def __init__(self, probes: Probes, block_tokens: int) -> None:
        self._probes = probes
        self._block_tokens = block_tokens
        self._samples = Samples()

    def awaits(self, verifier: Verifier, prefix: Prefix, loaded: range, give_up: Callable[[], None]) -> bool:
        """Whether a request has to wait for a check. ``give_up`` has it computed, if a block of its load cannot be checked."""
        if not verifier.is_wary:
            return False
        # Also beyond its hit: if it stored a suspect block anew, that would lead to those that were computed from the old one.
        hashes = prefix.first(prefix.loadable(prefix.request.num_tokens))
        suspects = verifier.suspects(hashes, loaded)
        if not suspects:
            return False
        last = suspects[0]
        # After a mismatch, the wrong stretch may begin earlier.
        first = max(loaded.start, last + 1 - verifier.longest) if last in loaded and last + 1 == loaded.stop else last
        self._probes.start(prefix, range(first, last + 1), partial(_fail, verifier, hashes[last], give_up), is_sample=False)
        return True

    def sample(self, verifier: Verifier, prefix: Prefix, local_tokens: int, loaded_tokens: int) -> None:
        """A request gets its hit: have some of it checked, if that is due."""
        first, end = local_tokens // self._block_tokens, (local_tokens + loaded_tokens) // self._block_tokens
        end = min(end, prefix.loadable(prefix.request.num_tokens))
        start = partial(self._probes.start, prefix, failed=lambda: None, is_sample=True)
        self._samples.choose(verifier, prefix.first(end), range(first, end), start)


def _fail(verifier: Verifier, block: bytes, give_up: Callable[[], None]) -> None:
    if not verifier.verdicts.record_unchecked(block):
        give_up()
