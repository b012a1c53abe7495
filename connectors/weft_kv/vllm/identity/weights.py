"""Keeps the revision of a vLLM engine up to date with the weights that its ranks have.

Any call into the ranks may change weights unless it is listed here, and a trainer in the same process may do so before it resets
the prefix cache. After either, the checksum is taken again before the engine next computes.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Any, Final

from weft_kv.fingerprint import of_text
from weft_kv.identity import Description
from weft_kv.revision import Revision
from weft_kv.settings import Settings
from weft_kv.vllm.identity import configuration
from weft_kv.vllm.internals import loaded
from weft_kv.vllm.internals.core import Core, RankError

logger = logging.getLogger("vllm.weft")

READING_CALLS: Final = frozenset(
    """execute_model sample_tokens take_draft_token_ids execute_dummy_batch probe_forward flush_aux_output synchronize_device
    check_health profile get_supported_tasks get_kv_connector_handshake_metadata list_loras pin_lora reset_mm_cache
    reset_encoder_cache set_kv_cache_reclaimable has_incomplete_weight_update supports_draft_weight_updates
    compute_weight_checksums save_sharded_state shutdown""".split()  # noqa: SIM905
)
"""Methods of vLLM's workers that change neither weights nor adapters."""

ADAPTER_CALLS: Final = frozenset({"add_lora", "remove_lora"})

SLEEPING_CALLS: Final = frozenset({"sleep", "wake_up"})

UPDATING_CALLS: Final = frozenset({"reload_weights", "update_weights", "finish_weight_update"})
"""Methods that are taken to change weights which weft cannot read."""

UNREAD: Final = "not readable"
"""Stands for the checksum of such weights."""

TIME_SHARE: Final = 0.02
"""Share of the engine's time that checksums of unchanged weights may take, should something call the ranks all the time."""

BURST_SECONDS: Final = 10.0
"""Time that they may take beyond that share."""


class Weights:
    """The weights of one engine."""

    def __init__(self, core: Core, settings: Settings) -> None:
        self._core = core
        self._is_named = bool(settings.revision)
        self._is_suspect = False
        self._is_cleared = False
        self._has_paused = False
        self._was_called = False
        """Whether ranks were called in a way that may change the experts of other engines, and none of this one."""
        self._paid_at = 0.0
        """When ``TIME_SHARE`` will have paid for the checksums so far."""
        begun = time.monotonic()
        self._is_spread = core.config.parallel_config.data_parallel_size > 1
        """Whether other engines have some of the experts. vLLM makes replicas of a dense model engines of their own."""
        self._own = self._checksum()
        """Checksum of this engine's ranks."""
        self._whole = self._exchange(self._own, "weights")
        is_real = core.config.load_config.load_format != "dummy"
        described = self._describe(settings)
        # Earlier releases have not kept the blocks of batch-invariant engines apart.
        is_invariant = any(name.startswith(configuration.BATCH_INVARIANT) for name in described.settings)
        self.revision = Revision(described, self._whole, settings, may_inherit=is_real and not is_invariant)
        logger.info("weft: identity %s, read in %.2f s", self.revision.digest, time.monotonic() - begun)

    @property
    def is_known(self) -> bool:
        """Whether ``revision`` names the weights that the engine has now."""
        return not self._is_suspect and (self._whole != UNREAD or self._is_named)

    @property
    def is_cleared(self) -> bool:
        """Whether the blocks of ``revision`` are to be forgotten."""
        return self._is_cleared

    def called(self, method: str) -> None:
        """A method is called in the ranks."""
        if method not in READING_CALLS and method not in ADAPTER_CALLS:
            self._was_called |= self._is_spread and method not in SLEEPING_CALLS
            self.suspect(cleared=method in UPDATING_CALLS and self._may_change_unseen)

    def paused(self) -> None:
        """The engine has emptied its caches for a pause or a sleep. Its blocks stay valid if its weights are seen to."""
        self._has_paused = True
        self.suspect(cleared=self._whole == UNREAD)

    def suspect(self, *, cleared: bool = False) -> None:
        """The weights may be others from now on. ``cleared``: earlier blocks are to be forgotten even if they are not."""
        self._is_suspect = True
        self._is_cleared |= cleared

    def refresh(self) -> bool:
        """Take the checksum if it is due. The engine is about to compute. Returns whether the revision has changed."""
        if not self._is_suspect or self._core.is_sleeping:
            return False
        begun = time.monotonic()
        if not self._is_cleared and not self._has_paused and (self._paid_at - begun) * TIME_SHARE > BURST_SECONDS:
            return False
        before, self._own = self._own, self._checksum(logging.DEBUG if self._own == UNREAD else logging.WARNING)
        if not self._is_spread:
            self._whole = self._own
        self._is_cleared |= self._has_paused and (self._was_called or self.revision.has_new_text)
        has_changed = self.revision.update(self._whole, cleared=self._is_cleared or before != self._own)
        self._is_suspect = self._is_cleared = self._has_paused = self._was_called = False
        if not has_changed:
            self._paid_at = max(self._paid_at, begun) + (time.monotonic() - begun) / TIME_SHARE
        return has_changed

    @property
    def _may_change_unseen(self) -> bool:
        return bool(self._is_spread or self._whole == UNREAD)

    def _describe(self, settings: Settings) -> Description:
        named = {"revision": settings.revision} if settings.revision else {}
        of_ranks = self._core.on_ranks(configuration.settings_of)
        # The stages of a pipeline may be on different kinds of device.
        kinds = [(one.get("device"), one.get("attention_backends")) for one in of_ranks]
        others = {"devices_of_other_ranks": of_text(repr(kinds))} if len(set(kinds)) > 1 else {}
        weights = self._whole
        if self._core.config.lora_config is not None:
            weights = self._exchange(self._checksum(logging.DEBUG, loaded.former_weights_checksum), "former")
        former = self._core.on_ranks(configuration.former_settings_of)[0] | named | {"weights": weights}
        return Description(of_ranks[0] | named | others, former)

    def _checksum(self, level: int = logging.WARNING, of_rank: Callable[[Any], str] | None = None) -> str:
        try:
            return of_text(" ".join(self._core.on_ranks(of_rank or loaded.weights_checksum)))
        except RankError as error:
            return self._unread(level, error)

    def _exchange(self, own: str, topic: str) -> str:
        """Return the checksum over all engines that have the model's experts."""
        if not self._is_spread or own == UNREAD:
            return own
        try:
            return self._core.on_ranks(loaded.exchange_checksums, own, topic)[0]
        except RankError as error:
            return self._unread(logging.WARNING, error)

    def _unread(self, level: int, error: RankError) -> str:
        effect = "so 'revision' stands for them" if self._is_named else "so it caches nothing unless 'revision' names them"
        logger.log(level, "weft cannot read the engine's weights, %s: %s", effect, error)
        return UNREAD
