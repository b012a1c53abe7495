"""Weft block hashes of a vLLM request, from its tokens and whatever else its KV depends on."""

from __future__ import annotations

import copy
import struct
from typing import TYPE_CHECKING

from weft_kv.verdicts import detour

if TYPE_CHECKING:
    from collections.abc import Sequence

    from weft_kv._native import BlockHasher
    from weft_kv.verdicts import Verdicts
    from weft_kv.vllm.internals.objects import Request


class Prefix:
    """Hashes of a request's full blocks. They grow with its tokens."""

    def __init__(
        self, request: Request, hasher: BlockHasher, block_tokens: int, media: Sequence[str], lookahead: int, verdicts: Verdicts
    ) -> None:
        """``media``: digests of the request's. ``lookahead``: tokens after a block from which a draft model computes its end."""
        self.request = request
        self._hasher = hasher
        self._tokens = block_tokens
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
        return Prefix(self.request, hasher, self._tokens, [digest for _, digest in self._media], self._lookahead, self._verdicts)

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
        final = min(computed - max(0, self._lookahead - 1), int(self.request.num_tokens) - self._lookahead)
        return max(0, final) // self._tokens

    def first(self, count: int) -> list[bytes]:
        """Hashes of the first ``count`` blocks. All of their tokens have to be known."""
        return self.hashed(count)[:count]

    def hashed(self, count: int) -> list[bytes]:
        """As ``first``, but no copy, which would take longer than a step's other work: further hashes may follow."""
        have = len(self._hashes)
        while count > have:
            tokens = self.request.all_token_ids[have * self._tokens : count * self._tokens]
            parent = self._hashes[-1] if have else None
            self._hashes += self._hasher.hash(tokens, before=have, parent=parent, extra=self._extra(have, count))
            if (wrong := self._verdicts.first_wrong(self._hashes, have)) is None:
                break
            del self._hashes[wrong + 1 :]
            while self._verdicts.first_wrong(self._hashes, wrong) is not None:
                self._hashes[wrong] = self.detours[wrong] = detour(self._hashes[wrong])
            have = wrong + 1
        return self._hashes

    def _extra(self, first: int, end: int) -> dict[int, list[bytes]]:
        """Media in each block, and where in it each begins; then the tokens after it. Blocks are numbered from ``first``."""
        extra: dict[int, list[bytes]] = {}
        for place, digest in self._media:
            begin, until = (place.offset - self._lookahead) // self._tokens, -(-(place.offset + place.length) // self._tokens)
            for block in range(max(first, begin), min(end, until)):
                key = f"{digest}@{place.offset - block * self._tokens}"
                extra.setdefault(block - first, []).append(key.encode())
        for block in range(first, end) if self._lookahead else ():
            after = (block + 1) * self._tokens
            following = self.request.all_token_ids[after : after + self._lookahead]
            extra.setdefault(block - first, []).append(struct.pack(f"<{self._lookahead}I", *following))
        return extra
