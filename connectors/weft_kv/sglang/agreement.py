"""Lets the ranks of an engine agree on its revision: each publishes its snapshot, and the first derives the revision from all."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from weft_kv import identity
from weft_kv._native import Identity
from weft_kv.fingerprint import of_text
from weft_kv.revision import Revision
from weft_kv.sglang.ranks import Ranks
from weft_kv.sglang.weights import Snapshot


class Decision(NamedTuple):
    """The revision of an engine in one epoch."""

    epoch: int
    digest: str
    may_inherit: bool
    is_identified: bool
    """Whether all ranks could identify their weights."""
    changed: int
    """The last epoch in which the weights of any rank changed. KV from before it is stale."""


class Agreement:
    """One rank's part in it."""

    def __init__(self, ranks: Ranks, settings: Mapping[str, str], revision_file: str, *, may_inherit: bool) -> None:
        self._ranks = ranks
        self._settings = settings
        self._file = revision_file
        self._may_inherit = may_inherit
        self._heir: str | None = None
        self._revision: Revision | None = None
        self._clears = 0
        ranks.publish("settings", identity.digest(settings))

    def poll(self, snapshot: Snapshot) -> Decision | None:
        """Return the decision for the epoch of this rank's snapshot; ``None`` while other ranks are not there."""
        self._ranks.publish("weights", snapshot)
        if self._ranks.rank == 0:
            self._decide(snapshot)
        published = self._ranks.collect("revision", self._ranks.of_engine[:1])
        decision = Decision(*published[0]) if published else None
        return decision if decision and decision.epoch == snapshot.epoch else None

    def identity_of(self, decision: Decision) -> Identity:
        """Return what this rank tells its node about the last decision."""
        return self._revision.identity if self._revision else Identity(decision.digest, {}, may_inherit=decision.may_inherit)

    def _decide(self, own: Snapshot) -> None:
        snapshots = [Snapshot(*one) for one in self._ranks.collect("weights", self._ranks.of_model) or ()]
        if {one.epoch for one in snapshots} != {own.epoch}:
            return
        weights = of_text(repr([one.checksum for one in snapshots]))
        is_identified = all(one.checksum for one in snapshots)
        if self._revision is None:
            may_inherit = self._may_inherit and is_identified and not any(one.changed for one in snapshots)
            self._revision = Revision(self._all_settings(), weights, self._file, may_inherit=may_inherit)
            self._heir = self._revision.digest if may_inherit else None
        self._revision.update(weights, cleared=own.clears != self._clears)
        self._clears = own.clears
        digest = self._revision.digest
        changed = max(one.changed for one in snapshots)
        self._ranks.publish("revision", Decision(own.epoch, digest, digest == self._heir, is_identified, changed))

    def _all_settings(self) -> Mapping[str, str]:
        """Other hosts have a command line and an environment of their own."""
        digests = self._ranks.collect("settings", self._ranks.of_model) or []
        return self._settings if len(set(digests)) == 1 else {**self._settings, "settings_of_other_ranks": of_text(repr(digests))}
