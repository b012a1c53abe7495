"""Names an image, a video or a sound by the tensors that the model gets for it.

vLLM's own identifier may be a counter or a client's choice, and leaves out the server's processor settings.
"""

from __future__ import annotations

from typing import Any

import torch
from blake3 import blake3


def digest_of(feature: Any) -> str | None:  # noqa: ANN401 - vLLM has no types here
    """Return the digest of a ``MultiModalFeatureSpec``; ``None`` if its content is not in this process."""
    item = feature.data
    # With `--mm-processor-cache-type shm`, only ranks can read what is at the address.
    if not item or "address" in item:
        return None
    # vLLM's cache returns the same object for each turn of a chat.
    if not hasattr(item, "weft_digest"):
        digest = blake3(feature.modality.encode())
        is_whole = _update(digest, [[name, item[name].data] for name in sorted(item)])
        item.weft_digest = digest.hexdigest() if is_whole else None
    found: str | None = item.weft_digest
    return found


def _update(digest: blake3, value: Any) -> bool:  # noqa: ANN401 - nested tensors
    """Hash a value. Returns whether all of it is of known types."""
    if isinstance(value, list | tuple):
        digest.update(f"[{len(value)} ".encode())
        return all(_update(digest, member) for member in value)
    if torch.is_tensor(value):
        digest.update(f"{value.dtype} {tuple(value.shape)} ".encode())
        digest.update(value.detach().cpu().contiguous().as_strided((value.numel(),), (1,)).view(torch.uint8).numpy())
        return True
    digest.update(f"{value!r} ".encode())
    return isinstance(value, str | bytes | int | float)
