"""Keeps the methods that vLLM calls from failing the engine, whatever has become of their signatures."""

# ruff: noqa: ANN401 - as vLLM calls them

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, TypeVar, cast

C = TypeVar("C", bound=Callable[..., Any])

VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def hook(otherwise: Callable[[], Any] = lambda: None) -> Callable[[C], C]:
    """Decorate a method that vLLM calls. Further arguments are ignored.

    On an error, the object's ``give_up`` turns weft off, and the engine gets ``otherwise()``.
    """

    def wrap(method: C) -> C:
        names = [parameter.name for parameter in _named(method)][1:]

        @functools.wraps(method)
        def guarded(self: Any, *args: Any, **kwargs: Any) -> Any:
            try:
                return method(self, *args[: len(names)], **{name: kwargs[name] for name in kwargs if name in names})
            except Exception as error:
                self.give_up(method.__name__, error)
                return otherwise()

        return cast("C", guarded)

    return wrap


def check(ours: type) -> None:
    """Raise ``TypeError`` unless a class has the hooks that its bases declare. Only optional parameters may be new."""
    if missing := getattr(ours, "__abstractmethods__", None):
        message = f"{ours.__name__} lacks {', '.join(sorted(missing))}"
        raise TypeError(message)
    for name, method in vars(ours).items():
        declared = next((vars(base)[name] for base in ours.__mro__[1:] if name in vars(base)), None)
        if name.startswith("_") or declared is None:
            continue
        if isinstance(method, property) != isinstance(declared, property):
            message = f"{name} has changed between a method and a property"
            raise TypeError(message)
        if inspect.isfunction(method) and inspect.isfunction(declared):
            known = [parameter.name for parameter in _named(method)]
            needed = [one.name for at, one in enumerate(_named(declared)) if at < len(known) or one.default is one.empty]
            if needed != known:
                message = f"{name} takes {needed[1:]}: expected {known[1:]}"
                raise TypeError(message)


def split_arguments(base: type, given: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the keyword arguments that the constructor of a class of vLLM takes, and the others."""
    names = {parameter.name for parameter in _named(base)}
    return {name: given[name] for name in given.keys() & names}, {name: given[name] for name in given.keys() - names}


def _named(function: Callable[..., Any]) -> list[inspect.Parameter]:
    return [parameter for parameter in inspect.signature(function).parameters.values() if parameter.kind not in VARIADIC]
