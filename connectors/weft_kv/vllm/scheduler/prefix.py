"""Weft block hashes of a vLLM request, from its tokens and whatever else its KV depends on."""

from __future__ import annotations

import copy
import struct
from typing import TYPE_CHECKING, Final

from weft_kv.verdicts import detour

if TYPE_CHECKING:
    from collections.abc import Sequence

    from weft_kv._native import BlockHasher
    from weft_kv.verdicts import Verdicts
    from weft_kv.vllm.internals.objects import Request
    from weft_kv.vllm.plan import Plan

INNER_ENDS_MAX: Final = 4096
"""Inner ends of a prompt that are looked up, from its end: as many as the node takes."""


class Prefix:
    """Hashes of a request's full blocks. They grow with its tokens."""

    def __init__(
        self, request: Request, hasher: BlockHasher, plan: Plan, media: Sequence[str], lookahead: int, verdicts: Verdicts
    ) -> None:
        """``media``: digests of the request's. ``lookahead``: tokens after a block from which a draft model computes its end."""
        self.request = request
        self._hasher = hasher
        self._plan = plan
        self._tokens = plan.block_tokens
        self._media = [(feature.mm_position, digest) for feature, digest in zip(request.mm_features, media, strict=True)]
        self._lookahead = lookahead
        self._hashes: list[bytes] = []
        self._verdicts = verdicts
        self._wrong = verdicts.wrong
        self.detours: dict[int, bytes] = {}
        """The blocks that have one, by position."""
        self.is_borrowed = False
        """Whether some of the hashes are those of engines with other settings."""

    def under(self, hasher: BlockHasher) -> Prefix:
        """Return the hashes that such engines have for the same request."""
        return Prefix(self.request, hasher, self._plan, [digest for _, digest in self._media], self._lookahead, self._verdicts)

    def borrowed(self, hashes: list[bytes]) -> Prefix:
        """Return a copy that has these hashes, for a load or a comparison."""
        other = copy.copy(self)
        other._hashes = hashes  # noqa: SLF001 - of the same class
        other.is_borrowed = True
        return other

    @property
    def is_current(self) -> bool:
        """Whether the same blocks are wrong as when it was made."""
        return self._wrong is self._verdicts.wrong

    @property
    def has_inner_ends(self) -> bool:
        """Whether its hit may end inside a block."""
        return self._plan.unit is not None and not self.is_borrowed

    def tokens_for(self, blocks: int) -> int:
        """Return the length of the shortest prompt that can load so many blocks."""
        return blocks * self._tokens + max(1, self._lookahead)

    @property
    def owner(self) -> bytes:
        """Tag of the tenant of its blocks."""
        return self._hasher.owner

    def loadable(self, tokens: int) -> int:
        """Count the blocks that a prompt of so many tokens can load. The engine computes one token at least, to get an output."""
        return max(0, tokens - max(1, self._lookahead)) // self._tokens

    def lacking(self, local_tokens: int) -> range:
        """Return the blocks that the request can load after the device's hit."""
        end = self.loadable(self.request.num_tokens)
        return range(min(local_tokens // self._tokens, end), end)

    def complete(self, computed: int) -> int:
        """Count the blocks that are final once so many tokens are computed. Those beyond the known ones are a draft's guesses."""
        return self.final(computed) // self._tokens

    def final(self, computed: int) -> int:
        """The same in tokens."""
        return max(0, min(computed - max(0, self._lookahead - 1), int(self.request.num_tokens) - self._lookahead))

    def inner_ends(self) -> dict[int, bytes]:
        """Return the hashes of the places inside blocks at which the request's hit may end, by their tokens.

        No check can compute such an end again. So there is none in a wrong block, nor one that is in question.
        """
        if not (unit := self._plan.unit):
            return {}
        last = self.request.num_tokens - max(1, self._lookahead)
        self.hashed(self.complete(self.request.num_tokens))
        ends: dict[int, bytes] = {}
        for block in range(max(0, last - INNER_ENDS_MAX * unit) // self._tokens, last // self._tokens + 1):
            if block not in self.detours:
                ends |= self._inner_ends(block, last, unit)
        return self._verdicts.without_suspects(ends)

    def inner_end(self, tokens: int) -> bytes | None:
        """Return the hash of the inner end after so many tokens; ``None`` if there is none."""
        return self._inner_ends(tokens // self._tokens, tokens, self._plan.unit).get(tokens) if self._plan.unit else None

    def inner_end_beyond(self, tokens: int) -> bytes | None:
        """Return that of the first one after so many tokens, if the request can load it."""
        unit = self._plan.unit or 0
        return self.inner_end(tokens + unit) if tokens + unit + max(1, self._lookahead) <= self.request.num_tokens else None

    def last_inner_end(self) -> bytes | None:
        """Return that of the one at which the engine keeps its state for the next turn, unless that is the end of a block."""
        last = max(0, self.request.num_prompt_tokens - max(1, self._lookahead))
        return self.inner_end(last - last % self._plan.unit) if self._plan.unit else None

    def first(self, count: int) -> list[bytes]:
        """Hashes of the first ``count`` blocks. All of their tokens have to be known."""
        return self.hashed(count)[:count]

    def hashed(self, count: int) -> list[bytes]:
        """As ``first``, but no copy, which would take longer than a step's other work: further hashes may follow."""
        have = len(self._hashes)
        while count > have:
            tokens = self.request.all_token_ids[have * self._tokens : count * self._tokens]
            parent = self._hashes[-1] if have else None
            self._hashes += self._hasher.hash(tokens, before=have, parent=parent, extra=self._extra(have, count, self._tokens))
            if (wrong := self._verdicts.first_wrong(self._hashes, have)) is None:
                break
            del self._hashes[wrong + 1 :]
            while self._verdicts.first_wrong(self._hashes, wrong) is not None:
                self._hashes[wrong] = self.detours[wrong] = detour(self._hashes[wrong])
            have = wrong + 1
        return self._hashes

    def _inner_ends(self, block: int, last: int, unit: int) -> dict[int, bytes]:
        """Hash the inner ends of a block, as far as they have at most ``last`` tokens."""
        begin = block * self._tokens
        end = min(last - last % unit, begin + self._tokens - unit)
        parent = self.hashed(block)[block - 1] if block else None
        extra = self._extra(begin // unit, end // unit, unit)
        hashes = self._hasher.inner_ends(self.request.all_token_ids[begin:end], unit, before=block, parent=parent, extra=extra)
        return dict(zip(range(begin + unit, end + 1, unit), hashes, strict=True))

    def _extra(self, first: int, end: int, size: int) -> dict[int, list[bytes]]:
        """Media in each run of ``size`` tokens from ``first`` on, and where in it each begins; then the tokens after it."""
        extra: dict[int, list[bytes]] = {}
        for place, digest in self._media:
            begin, until = (place.offset - self._lookahead) // size, -(-(place.offset + place.length) // size)
            for block in range(max(first, begin), min(end, until)):
                key = f"{digest}@{place.offset - block * size}"
                extra.setdefault(block - first, []).append(key.encode())
        for block in range(first, end) if self._lookahead else ():
            after = (block + 1) * size
            following = self.request.all_token_ids[after : after + self._lookahead]
            extra.setdefault(block - first, []).append(struct.pack(f"<{self._lookahead}I", *following))
        return extra
