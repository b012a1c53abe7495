"""The name and the address of an injected pod. Its host name is neither unique in the cluster, nor in DNS."""

from __future__ import annotations

import hashlib
import os


def name(characters_max: int) -> str:
    """Return ``POD.NAMESPACE``, which ends with a hash if it is too long; nothing outside of such a pod."""
    full = ".".join(filter(None, [os.environ.get("WEFT_POD_NAME"), os.environ.get("WEFT_POD_NAMESPACE")]))
    digest = hashlib.sha256(full.encode()).hexdigest()[:8]
    return full if len(full) <= characters_max else f"{full[: characters_max - len(digest) - 1]}-{digest}"


def address(*, is_ipv6: bool) -> str:
    """Return the pod's address, of this family if it has one; nothing outside of such a pod."""
    return max(os.environ.get("WEFT_POD_IPS", "").split(","), key=lambda ip: (":" in ip) == is_ipv6)
