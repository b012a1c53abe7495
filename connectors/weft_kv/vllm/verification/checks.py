"""Has the blocks of requests checked: before they are used if they are suspect, else as samples."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from weft_kv.verification import Verifier
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.prefix import Prefix
from weft_kv.vllm.scheduler.tracked import Tracked
from weft_kv.vllm.verification.probes import Probes
from weft_kv.vllm.verification.samples import Samples
from weft_kv.withholding import Withholding


class ProbeChecks:
    """Checks by probes, beside the requests."""

    def __init__(self, probes: Probes, plan: Plan) -> None:
        self._probes = probes
        self._block_tokens = plan.block_tokens
        self._samples = Samples(is_divisible=plan.is_divisible)

    def end_of_load(self, verifier: Verifier, tracked: Tracked, prefix: Prefix, found: range) -> int | None:
        """Load all that was found, once no block of it is suspect."""
        end = found.start if verifier.checks_all else found.stop
        if prefix.is_borrowed and tracked.prefix is not None:
            if end == found.start or verifier.declaration.covers(end):
                return end
            self._probes.start(tracked.prefix, found, tracked.note_failed_load, is_sample=False, borrowed=prefix.first(end))
            return None
        return None if self._awaits(verifier, prefix, range(found.start, end), tracked.note_failed_load) else end

    def _awaits(self, verifier: Verifier, prefix: Prefix, loaded: range, give_up: Callable[[], None]) -> bool:
        """Whether a request has to wait for a check. ``give_up`` has it computed, if a block of its load cannot be checked."""
        if not verifier.is_wary:
            return False
        # Also beyond its hit: if it stored a suspect block anew, that would lead to those that were computed from the old one.
        hashes = prefix.first(prefix.loadable(prefix.request.num_tokens))
        if (untraced := verifier.first_untraced(hashes)) is not None:
            self._probes.trace(verifier, prefix, untraced)
            return True
        suspects = verifier.suspects(hashes, loaded)
        if not suspects:
            return False
        last = suspects[0]
        # The end of a load may be rightly computed from a wrong stretch before it.
        first = max(loaded.start, last + 1 - verifier.longest) if last in loaded and last + 1 == loaded.stop else last
        self._probes.start(prefix, range(first, last + 1), partial(_fail, verifier, hashes[last], give_up), is_sample=False)
        return True

    def sample(self, verifier: Verifier, prefix: Prefix, local_tokens: int, loaded_tokens: int) -> None:
        """A request gets its hit: have some of it checked, if that is due."""
        first, end = local_tokens // self._block_tokens, (local_tokens + loaded_tokens) // self._block_tokens
        end = min(end, prefix.loadable(prefix.request.num_tokens))
        start = partial(self._probes.start, prefix, failed=lambda: None, is_sample=True)
        self._samples.choose(verifier, prefix.first(end), range(first, end), start)


class InlineChecks:
    """Checks without probes: a request computes the end of its own hit."""

    def __init__(self, verifier: Verifier, *, is_divisible: bool) -> None:
        self._withholding = Withholding(verifier)
        self._is_divisible = is_divisible

    def end_of_load(self, verifier: Verifier, tracked: Tracked, prefix: Prefix, found: range) -> int:
        """Leave out the blocks that are due for a check. vLLM asks again while the request waits, and gets the same result."""
        if self._withholding.verifier is not verifier:
            self._withholding = Withholding(verifier)
        if not found:
            return found.stop
        if prefix.is_borrowed:
            return found.stop if verifier.declaration.covers(found.stop) and not verifier.checks_all else found.start
        if tracked.shortened_hit is None or tracked.shortened_hit[0] != found or verifier.is_wary:
            hit = prefix.first(found.stop)[found.start :]
            loaded = self._withholding.shorten(hit, lambda end: end if self._is_divisible else 0)
            tracked.shortened_hit = found, found.start + loaded
        return tracked.shortened_hit[1]

    def sample(self, verifier: Verifier, prefix: Prefix, local_tokens: int, _loaded_tokens: int) -> None:
        """A request gets its hit. A disputed block that the device has cannot be checked, so later requests avoid it."""
        if verifier.is_wary:
            self._withholding.first_to_avoid(prefix.first(prefix.complete(local_tokens)))


def _fail(verifier: Verifier, block: bytes, give_up: Callable[[], None]) -> None:
    if not verifier.verdicts.record_unchecked(block):
        give_up()
