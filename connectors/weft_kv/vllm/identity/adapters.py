"""The checksums of the adapters that an engine's ranks have loaded."""

from __future__ import annotations

import logging
from collections.abc import Collection

from weft_kv.fingerprint import of_text
from weft_kv.vllm.internals import loaded
from weft_kv.vllm.internals.core import Core, RankError
from weft_kv.vllm.internals.objects import LoRARequest

logger = logging.getLogger("vllm.weft")


class Adapters:
    """The adapters of one engine. Its ranks load and evict some only for an ID that they lack."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.checksums: dict[int, str] = {}
        """By ID; empty where it is in doubt. The dictionary is replaced, and never changed."""
        self._unreadable: set[int] = set()
        """Adapters for which the ranks are not asked again in every step."""

    def checksum(self, lora: LoRARequest | None) -> str | None:
        """Return the checksum of an adapter: empty for none, ``None`` if it is not known."""
        if lora is None:
            return ""
        return None if lora.load_inplace else self.checksums.get(lora.lora_int_id) or None

    def read(self, loras: Collection[LoRARequest]) -> None:
        """Have the ranks load those that they lack of the adapters of a batch, as its step would."""
        wanted = [lora for lora in loras if not lora.load_inplace]
        if all(self.checksums.get(lora.lora_int_id) for lora in wanted):
            return
        # Ranks evict what they have used least recently, which should be none of these.
        wanted.sort(key=lambda lora: lora.lora_int_id not in self.checksums)
        self.checksums = {lora.lora_int_id: "" for lora in wanted}
        if self._unreadable & self.checksums.keys():
            return
        try:
            ranks = self._core.on_ranks(loaded.adapter_checksums, wanted)
        except RankError as error:
            logger.warning("weft cannot read the adapters %s: %s", [lora.lora_name for lora in wanted], error)
            self._unreadable = set(self.checksums)
            return
        everywhere = set(ranks[0]).intersection(*ranks)
        self.checksums = self.checksums | {number: of_text(" ".join(rank[number] for rank in ranks)) for number in everywhere}

    def step_begins(self, loras: Collection[LoRARequest]) -> None:
        """A step with these adapters reads the files of those again that are to be loaded in place, and may evict others."""
        if any(lora.load_inplace for lora in loras):
            self.checksums = {lora.lora_int_id: self.checksum(lora) or "" for lora in loras}

    def suspect(self) -> None:
        """The ranks may have other adapters from now on."""
        self.checksums = dict.fromkeys(self.checksums, "")
        self._unreadable.clear()
