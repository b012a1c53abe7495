"""Observes calls to methods of SGLang's objects, whatever their signatures. An observer's error never reaches SGLang."""

from __future__ import annotations

from collections.abc import Callable

from weft_kv.sglang.unsupported import UnsupportedError


class Hooks:
    """The hooks of one storage backend."""

    def __init__(self, on_error: Callable[[str, Exception], None]) -> None:
        self._on_error = on_error
        self._installed: list[tuple[object, str, object, object]] = []

    def add(
        self, owner: object, name: str, *, before: Callable[..., None] | None = None, after: Callable[[], None] | None = None
    ) -> None:
        """Call ``before`` with the values of a method's arguments, and ``after`` when it has returned."""
        original = _method(owner, name)

        def hook(*args: object, **kwargs: object) -> object:
            self._notify(name, before, *args, *kwargs.values())
            result = original(*args, **kwargs)
            self._notify(name, after)
            return result

        self.replace(owner, name, hook)

    def replace(self, owner: object, name: str, hook: Callable[..., object]) -> None:
        """Have a function that never raises take the place of a method."""
        original = _method(owner, name)
        setattr(owner, name, hook)
        self._installed.append((owner, name, original, hook))

    def remove(self) -> None:
        """Restore the methods. A hook that others have wrapped stays, and does nothing."""
        while self._installed:
            owner, name, original, hook = self._installed.pop()
            if getattr(owner, name) is hook:
                setattr(owner, name, original)

    def _notify(self, name: str, observer: Callable[..., None] | None, *values: object) -> None:
        if observer and self._installed:
            try:
                observer(*values)
            except Exception as error:
                self._on_error(name, error)


def _method(owner: object, name: str) -> Callable[..., object]:
    method: object = getattr(owner, name, None)
    if not callable(method):
        message = f"this SGLang has no {type(owner).__name__}.{name}, by which weft follows its weights, requests and cache"
        raise UnsupportedError(message)
    return method
