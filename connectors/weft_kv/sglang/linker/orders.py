"""What the first rank tells the others."""

from __future__ import annotations

from typing import NamedTuple


class Scope(NamedTuple):
    """What weft needs besides SGLang's names of some pages."""

    revision: str | None
    owner: bytes
    """Tag of their tenant."""


class Hit(NamedTuple):
    """How a waiting request uses the cache."""

    scope: Scope | None = None
    """``None`` if it neither loads nor stores."""
    on_device: int = 0
    """Pages of its prompt that it loads nothing for."""
    end: int = 0
    """Pages that it does not compute."""
    checked: tuple[str, ...] = ()
    """Names of the pages after these, which it computes although they are cached, to compare both."""
    branch: int = 0
    """Pages that are stored, if it cannot use them all for lack of a window or a state. It should leave a checkpoint there."""
    is_pending: bool = False
    """Whether it has to wait for the node."""


class WriteBack(NamedTuple):
    """Pages that are saved again, in the order of their prefix."""

    scope: Scope
    pool: str
    node: int
    """Of SGLang's tree. They are on the path to it."""
    names: list[str]
    places: list[int] | None = None
    """If they have just left the tree: where they are among the pages that SGLang is about to free."""
