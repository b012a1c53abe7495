"""Gives a request whose prompt has a wrong page another ``extra_key``. SGLang then caches and stores all of it under other names.

The caches of all ranks have to stay alike, so this is done in the first one, before it passes the request on.
"""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sglang.srt.mem_cache.radix_cache import RadixKey

from weft_kv.sglang.log import logger
from weft_kv.sglang.page_names import names_of
from weft_kv.sglang.pools import KV
from weft_kv.verdicts import detour

if TYPE_CHECKING:
    from weft_kv.sglang.hooks import Hooks
    from weft_kv.sglang.session import Session

BROADCAST: Final = "_broadcast_reqs_across_ranks"


class Detours:
    """The detours of an engine."""

    def __init__(self, scheduler: Any, session: Session, hooks: Hooks, *, names_pairs: bool) -> None:
        self._session = session
        self._names_pairs = names_pairs
        # The receiver is made later, and its attributes cannot be set.
        receiver = _receiver_class()
        owner = receiver if hasattr(receiver, BROADCAST) else scheduler
        if hasattr(owner, BROADCAST):
            hooks.add(owner, BROADCAST, before=self._before_broadcast)
        else:
            logger.warning("weft cannot change the keys of requests in this SGLang, so it keeps wrong pages in its own cache")

    def _before_broadcast(self, *arguments: Any) -> None:
        messages = next((argument for argument in arguments if isinstance(argument, list)), None)
        access = self._session.access(wait=False) if messages else None
        if access is None or not ((verdicts := access.comparison.verifier.verdicts).wrong or verdicts.has_questions):
            return
        pages = self._session.pages[KV]
        for request in (one for message in messages or () for one in getattr(message, "batch", None) or [message]):
            if not _is_plain(request):
                continue
            key = RadixKey(request.input_ids, is_bigram=self._names_pairs)
            while True:
                hashes = pages.hashes(names_of(key, request, pages.page_size), access.revision)
                if (wrong := access.comparison.withholding.first_to_avoid(hashes)) is None:
                    break
                request.extra_key = f"{request.extra_key or ''}|weft-{detour(hashes[wrong]).hex()[:16]}"


def _is_plain(request: Any) -> bool:
    """Whether a message is a request whose pages SGLang will name by its present tokens and keys."""
    others = ("lora_id", "mm_inputs", "input_embeds", "session_params")
    has_keys = hasattr(request, "extra_key") and hasattr(request, "cache_salt")
    return has_keys and bool(getattr(request, "input_ids", None)) and all(getattr(request, name, None) is None for name in others)


def _receiver_class() -> type | None:
    try:
        from sglang.srt.managers.scheduler_components.request_receiver import SchedulerRequestReceiver  # noqa: PLC0415
    except ImportError:
        return None
    found: type = SchedulerRequestReceiver
    return found
