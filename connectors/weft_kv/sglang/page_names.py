"""SGLang's own names of the pages of a prompt, which it otherwise only passes to its storage."""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

from typing import Any

from sglang.srt.mem_cache import utils


def load_hash() -> None:
    """SGLang compiles its hash function at the first use, which would hold up all requests for ten seconds or more."""
    utils.get_hash_str([0])


def names_of(key: Any, request: Any, page_size: int) -> list[str]:
    """Return the names of the full pages of a ``RadixKey``, under a request's ``extra_key`` and salt."""
    key = key[: len(key) // page_size * page_size]
    seed = utils.storage_namespace_seed(request.extra_key, request.cache_salt or None)
    return list(utils.get_hash_str(key, seed, page_size=page_size)) if len(key) else []
