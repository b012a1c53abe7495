"""Tells the node which blocks vLLM makes of a request that a router has tagged. Routers find the next turn by them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self

if TYPE_CHECKING:
    from weft_kv._native import Client
    from weft_kv.vllm.internals.objects import Request
    from weft_kv.vllm.scheduler.prefix import Prefix

TAG: Final = "weft_tag"
"""Member of a request's ``kv_transfer_params``."""


def tag_of(request: Request) -> str | None:
    """Return the tag of a request, if it has one."""
    tag = (request.kv_transfer_params or {}).get(TAG)
    # A client may have sent anything here, and half of a surrogate pair cannot be passed on.
    return tag if isinstance(tag, str) and tag.isascii() else None


@dataclass(frozen=True, slots=True)
class Announcement:
    """A request whose prompt was announced."""

    client: Client
    tag: str
    prefix: Prefix
    prompt_blocks: int

    @classmethod
    def of_prompt(cls, client: Client, prefix: Prefix, *, is_saved: bool) -> Self | None:
        """Announce the prompt of a request, if it has a tag."""
        request = prefix.request
        if (tag := tag_of(request)) is None:
            return None
        blocks = prefix.complete(request.num_prompt_tokens)
        # As a last block, by which routers have it kept.
        inner_end = filter(None, [prefix.last_inner_end()])
        client.announce_prompt(tag, request.num_prompt_tokens, [*prefix.first(blocks), *inner_end], stored=is_saved)
        return cls(client, tag, prefix, blocks)

    def end(self, saved: int, inner_ends: list[bytes]) -> None:
        """Announce the response of a request of which so many blocks were saved, and these inner ends, for a clear to find."""
        further = [end for end in inner_ends if end != self.prefix.last_inner_end()]
        self.client.announce_response(self.tag, self.prefix.first(saved)[self.prompt_blocks :] + further)
