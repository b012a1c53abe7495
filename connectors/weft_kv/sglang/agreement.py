"""Lets the ranks of an engine agree on its revision: each publishes its snapshot, and the first derives the revision from all."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from weft_kv import identity
from weft_kv._native import Identity
from weft_kv.claim import Claim, Lenders
from weft_kv.fingerprint import of_text
from weft_kv.identity import Description
from weft_kv.revision import Revision
from weft_kv.settings import Settings
from weft_kv.sglang.engine import Engine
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
    former: str | None
    lenders: Sequence[str] | None
    """See ``Revision.lenders``."""


class Agreement:
    """One rank's part in it."""

    def __init__(self, ranks: Ranks, engine: Engine, devices: Mapping[str, str], settings: Settings) -> None:
        self._ranks = ranks
        self._engine = engine
        self._described = {**engine.settings, **devices}
        self._settings = settings
        self._revision: Revision | None = None
        self._clears = 0
        ranks.publish("settings", identity.digest(self._described))
        ranks.publish("former settings", identity.digest(engine.former_settings))
        ranks.publish("former weights", engine.former_checksum)

    def poll(self, snapshot: Snapshot) -> Decision | None:
        """Return the decision for the epoch of this rank's snapshot; ``None`` while other ranks are not there."""
        self._ranks.publish("weights", snapshot)
        if self._ranks.rank == 0:
            self._decide(snapshot)
        published = self._ranks.collect("revision", self._ranks.of_engine[:1])
        decision = Decision(*published[0]) if published else None
        return decision if decision and decision.epoch == snapshot.epoch else None

    def claim_of(self, decision: Decision) -> Claim:
        """Return what this rank tells its node about the last decision."""
        if self._revision is not None:
            return self._revision.claim()
        digest, may_inherit = decision.digest, decision.may_inherit
        if decision.lenders is None:
            return Claim(Identity(digest, {}, may_inherit=may_inherit, former=decision.former), digest, None)
        plain, declared = decision.lenders
        return Claim(
            Identity(digest, {}, may_inherit=False), digest, Lenders(Identity(plain, {}, may_inherit=may_inherit), declared)
        )

    def _decide(self, own: Snapshot) -> None:
        snapshots = [Snapshot(*one) for one in self._ranks.collect("weights", self._ranks.of_model) or ()]
        if {one.epoch for one in snapshots} != {own.epoch}:
            return
        weights = of_text(repr([one.checksum for one in snapshots]))
        is_identified = all(one.checksum for one in snapshots)
        if self._revision is None:
            may_inherit = self._engine.may_inherit and is_identified and not any(one.changed for one in snapshots)
            described = Description(self._of_all_ranks(self._described, "settings"), self._former(snapshots))
            self._revision = Revision(described, weights, self._settings, may_inherit=may_inherit)
        revision = self._revision
        revision.update(weights, cleared=own.clears != self._clears)
        self._clears = own.clears
        changed = max(one.changed for one in snapshots)
        decision = Decision(
            own.epoch, revision.digest, revision.may_inherit, is_identified, changed, revision.former, revision.lenders
        )
        self._ranks.publish("revision", decision)

    def _former(self, snapshots: list[Snapshot]) -> Mapping[str, str]:
        formers = self._ranks.collect("former weights", self._ranks.of_model) or []
        checksums = [former or one.checksum for former, one in zip(formers, snapshots, strict=True)]
        return {**self._of_all_ranks(self._engine.former_settings, "former settings"), "weights": of_text(repr(checksums))}

    def _of_all_ranks(self, settings: Mapping[str, str], topic: str) -> Mapping[str, str]:
        """Other hosts have a command line, an environment and devices of their own."""
        digests = self._ranks.collect(topic, self._ranks.of_model) or []
        return settings if len(set(digests)) == 1 else {**settings, "settings_of_other_ranks": of_text(repr(digests))}
