"""Makes the names of a request's pages cover the content of its adapter and its media.

SGLang gives its storage only these names, which it derives from the tokens, the salt and the request's ``extra_key``. So weft
changes that key. What it cannot identify gets a key that no other engine has.
"""

# ruff: noqa: ANN401 - SGLang has no types here

from __future__ import annotations

import weakref
from typing import Any

from weft_kv.fingerprint import of_text
from weft_kv.sglang import loaded
from weft_kv.sglang.log import logger


class Namespaces:
    """Assigns the same keys in all ranks of an engine, whose caches have to stay alike."""

    def __init__(self, scheduler: Any, nonce: str) -> None:
        self._scheduler = scheduler
        self._nonce = nonce
        self._checksums: weakref.WeakKeyDictionary[Any, str | None] = weakref.WeakKeyDictionary()
        """By loaded adapter. One that is loaded again is another object."""

    def assign(self, request: Any, epoch: int) -> str | None:
        """Set the key of a new request. Returns the reason if its pages are not shared."""
        reason = self._unidentified_input(request)
        name = None
        if request.lora_id is not None:
            name, checksum = self._adapter(request.lora_id)
            if checksum and request.lora_id in request.extra_key:
                # The ID is random, or a digest of name and path. The name stays, since KV events find it by this key.
                request.extra_key = request.extra_key.replace(request.lora_id, of_text(f"{checksum} {name}"))
            else:
                reason = "adapter"
        if reason:
            # After a flush, a caller may use a hash for other media. The turns of a session need one key.
            request.extra_key = f"{request.extra_key or ''}|weft-{self._nonce}-{epoch if request.session is None else ''}"
        if name:
            self._scheduler._record_kv_event_lora_name(request, name)  # noqa: SLF001 - it has no public name
        return reason

    def _unidentified_input(self, request: Any) -> str | None:
        if request.input_embeds is not None or request.positional_embed_overrides is not None:
            return "embeddings"
        may_get_media = request.session is not None and self._scheduler.model_config.is_multimodal
        if request.multimodal_inputs is None and not may_get_media:
            return None
        # Before it had this method, SGLang took any hash from a caller, and left the shape of an image out of its own.
        hashes_content = hasattr(request, "bind_multimodal_cache_namespace")
        return None if hashes_content and not self._scheduler.server_args.trust_mm_content_hashes else "media"

    def _adapter(self, lora_id: str) -> tuple[str | None, str | None]:
        """Return the name and the checksum of a loaded adapter."""
        manager = self._scheduler.tp_worker.model_runner.lora_manager
        if (adapter := manager.loras.get(lora_id)) is None:
            return None, None
        name = manager.lora_refs[lora_id].lora_name
        if adapter not in self._checksums:
            try:
                self._checksums[adapter] = loaded.of_adapter(adapter)
            except Exception as error:
                logger.warning("weft cannot read the adapter '%s', so its pages are not shared: %s", name, error)
                self._checksums[adapter] = None
        return name, self._checksums[adapter]
