"""Saves the windows of a response only for its end, where the next turn hits. They can be several times a block.

vLLM frees a window's pages as soon as it has passed them. So those of the last complete blocks are held until others follow.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from weft_kv.vllm.internals.objects import Request
from weft_kv.vllm.orders import Transfer
from weft_kv.vllm.plan import Plan
from weft_kv.vllm.scheduler.held_pages import HeldPages


@dataclass(frozen=True, slots=True)
class ResponseWindows:
    """Those of one engine."""

    plan: Plan
    held: HeldPages

    def add(self, request: Request, windows: list[Transfer], save: Callable[[list[Transfer]], None]) -> None:
        """A step completes further blocks of a response. ``save`` gets its last windows when it ends, or pages run out."""
        by_section = {transfer.section: transfer for transfer in self.held.postponed(request)}
        for transfer in windows:
            tail = self.plan.sections[transfer.section].tail
            joined = transfer if (before := by_section.get(transfer.section)) is None else before.followed_by(transfer)
            by_section[transfer.section] = joined.last(tail.span if tail else 0)
        self.held.postpone(request, list(by_section.values()), save)
