"""Clears before, during and after an upgrade: a node misses one while it is replaced, and none is repeated later."""

from cluster import Failed
from stored import BLOCK, BLOCKS, Stored


class Cleared:
    """A prompt that a node has in all its tiers, until it is cleared."""

    def __init__(self, stored: Stored, weft: str, node: str, probe: str):
        self.stored, self.weft, self.node, self.probe = stored, weft, node, probe
        self.prompt = f"{node} {len(stored.known['prompts'][node])}"
        self._store()

    def _store(self) -> None:
        """Blocks are written to disks and buckets when they are loaded. Other prompts take them off the probe's device."""
        others = self.stored.known["prompts"][self.node][:2]
        self.stored.put(self.weft, self.probe, self.node, self.prompt)
        for prompt in (*others, self.prompt, *others):
            self.stored.ask(self.probe, prompt)

    def clear(self) -> None:
        self.stored.cluster.run(self.weft, "clear", "--yes", *self.stored.named(self.prompt))

    def check(self) -> None:
        """It is gone. From now on it is stored again, and must not be lost."""
        found = self.stored.ask(self.probe, self.prompt)
        if found["computed"] != BLOCK * BLOCKS + 1:
            raise Failed(f"{self.node} has cleared blocks: {self.probe} had the tokens of {self.prompt!r} from {found}")
        self._store()
        self.stored.known["prompts"][self.node].append(self.prompt)
