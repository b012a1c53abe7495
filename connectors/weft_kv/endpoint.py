"""The name and the URL of an engine whose user has set none. Several such engines may share a host."""

from __future__ import annotations

import errno
import hashlib
import itertools
import os
import socket
import weakref
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from weft_kv import pod
from weft_kv.settings import Settings

USUAL_PORT: Final = 8000

NAME_CHARACTERS_MAX: Final = 48
"""Of the host's name in a longer one, which leaves room for a port and a data-parallel rank."""

_CLAIMS: Final[weakref.WeakKeyDictionary[object, list[socket.socket]]] = weakref.WeakKeyDictionary()


@dataclass(frozen=True, slots=True)
class Address:
    """Where an engine's API listens."""

    host: str = ""
    port: int = USUAL_PORT
    has_tls: bool = False

    @property
    def url(self) -> str:
        """The URL by which routers reach it."""
        own = pod.address(is_ipv6=self.host == "::") or socket.gethostname()
        host = own if self.host in {"", "0.0.0.0", "::"} else self.host  # noqa: S104 - nothing is bound
        return f"{'https' if self.has_tls else 'http'}://{f'[{host}]' if ':' in host else host}:{self.port}"


def placed(given: Mapping[str, Any], address: Address, data_rank: int | None, *, owner: object) -> dict[str, Any]:
    """Return the user's settings with an ``endpoint`` and a ``url``. An ``owner`` has the name for as long as it lives.

    It is the pod's or the host's name; with the port if that is not the usual one, so that it does not depend on who starts
    first; with a number if another engine has that name.
    """
    is_set = {name: name in given or bool(os.environ.get(f"WEFT_{name.upper()}")) for name in ("endpoint", "url")}
    chosen = {} if is_set["url"] else {"url": address.url}
    if not is_set["endpoint"]:
        usual = Settings.read({name: given[name] for name in given.keys() & {"socket"}})
        own = pod.name(NAME_CHARACTERS_MAX) or usual.endpoint
        stem = own[:NAME_CHARACTERS_MAX]
        # An engine with a URL of its user's has the host's name in earlier releases, and configurations may refer to that.
        names = [own] if is_set["url"] or address.port == USUAL_PORT else []
        names += [f"{stem}-{address.port}"] if address.port != USUAL_PORT else []
        candidates = itertools.chain(names, (f"{stem}-{number}" for number in itertools.count(2)))
        chosen["endpoint"] = next(
            name for name in candidates if owner is None or _claim(f"{usual.socket} {name} {data_rank}", owner)
        )
    return {**given, **chosen}


def release(owner: object) -> None:
    """Let the next engine have the name of one that has ended."""
    for claim in _CLAIMS.pop(owner, []):
        claim.close()


def _claim(name: str, owner: object) -> bool:
    """Take a name, unless another engine has it. An abstract socket needs no file, and ends with its process."""
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0weft-endpoint-{hashlib.sha256(name.encode()).hexdigest()}")
    except OSError as error:
        claim.close()
        return error.errno != errno.EADDRINUSE
    _CLAIMS.setdefault(owner, []).append(claim)
    return True
