"""Turns an engine's resolved configuration into the settings of its identity: a name and a text for each.

Every setting counts unless it is listed as harmless. So a setting that weft has never heard of may keep engines apart that could
share blocks, but never lets engines share that must not.
"""

from __future__ import annotations

import dataclasses
import enum
import fnmatch
import re
from collections.abc import Iterator, Mapping
from typing import Final

from weft_kv.fingerprint import of_text

DEPTH_MAX: Final = 12
"""Deepest nesting of a configuration. Engines' have up to six levels."""

TEXT_MAX: Final = 200
"""Bytes of the longest name or value that operators are shown."""

SHOWN_MAX: Final = 2048
"""Maximum number of settings that operators are shown. Further ones count all the same."""

SECRET: Final = re.compile(r"secret|passw|credential|auth|(?:^|[._-])(?:key|token)\b|://[^/\s]*@|://\S*\?", re.IGNORECASE)
"""Matches names and values that may hold credentials."""


class HarmlessSettings:
    """Settings that are known not to change KV."""

    def __init__(self, *reasons: Mapping[str, str], unordered: str = "") -> None:
        """``reasons``: why → the names for which that is so, between spaces. ``*`` in a name stands for any text.

        ``unordered``: names of lists of which only the order is harmless.
        """
        self._pattern = _pattern(" ".join(listed for some in reasons for listed in some.values()))
        self.unordered = _pattern(unordered)

    def __contains__(self, name: str) -> bool:
        return self._pattern.fullmatch(name) is not None


@dataclasses.dataclass(frozen=True, slots=True)
class Description:
    """The settings of an engine."""

    settings: Mapping[str, str]
    former: Mapping[str, str] | None = None
    """Those that release 48ee7d3d has counted, with its checksum of the weights."""


def _pattern(names: str) -> re.Pattern[str]:
    return re.compile("|".join(map(fnmatch.translate, names.split())))


def describe(configuration: object, harmless: HarmlessSettings) -> dict[str, str]:
    """Return the settings that count, by names such as ``model_config.dtype``. Those that are ``None`` are left out."""
    return dict(_flatten("", configuration, harmless, ()))


def digest(settings: Mapping[str, str]) -> str:
    """Return a digest of settings, as 32 hexadecimal digits."""
    return of_text(repr(sorted(settings.items())))


def printable(settings: Mapping[str, str]) -> dict[str, str]:
    """Return settings as operators see and declare them: short, and without credentials. Values that differ still do."""
    return {_short(name): _short(_concealed(name, value)) for name, value in settings.items()}


def shown(settings: Mapping[str, str]) -> dict[str, str]:
    """Return as many printable settings as a node takes."""
    outermost = sorted(settings, key=lambda name: (name.count("."), name))[:SHOWN_MAX]
    return {name: settings[name] for name in outermost}


def _concealed(name: str, value: str) -> str:
    return f"concealed {of_text(value)[:16]}" if SECRET.search(name) or SECRET.search(value) else value


def _short(text: str) -> str:
    if len(text.encode()) <= TEXT_MAX and text.isprintable():
        return text
    return f"{text.encode('unicode_escape').decode()[: TEXT_MAX - 40]}... {of_text(text)}"


def _flatten(name: str, value: object, harmless: HarmlessSettings, parents: tuple[int, ...]) -> Iterator[tuple[str, str]]:
    if value is None or id(value) in parents or (name and name in harmless):
        return
    if isinstance(value, list | tuple) and harmless.unordered.fullmatch(name):
        value = sorted(value, key=_text)
    members = _members(value) if len(parents) < DEPTH_MAX else None
    if members is None:
        yield name, _text(value)
        return
    for key, member in members.items():
        yield from _flatten(f"{name}.{key}" if name else str(key), member, harmless, (*parents, id(value)))


def _members(value: object) -> Mapping[object, object] | None:
    """Return the members of a value by name; ``None`` if it is a single value."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value)) if any(_members(member) is not None for member in value) else None
    if isinstance(value, enum.Enum | str | int | float) or callable(value) or hasattr(value, "tolist"):
        return None
    declared = [field.name for field in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else []
    own = getattr(value, "__dict__", {})
    # Transformers raises for an attribute that differs between layers, so those that are stored are read directly.
    others = {
        name: getattr(value, name, None) for name in (*declared, *getattr(value, "__struct_fields__", ())) if name not in own
    }
    return {name: member for name, member in (own | others).items() if not name.startswith("__")} or None


def _text(value: object) -> str:
    """Return a text that is the same in all processes. For an opaque object it has the address, so that none shares with it."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_text, value))}]"
    if isinstance(value, set | frozenset):
        return _text(sorted(map(_text, value)))
    if hasattr(value, "__qualname__"):
        return f"{value.__module__}.{value.__qualname__}"
    # An array prints only some of its numbers.
    return str(value.tolist() if hasattr(value, "tolist") else value)
