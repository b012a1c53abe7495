"""A name for a model's files that takes milliseconds, not minutes: the revision in an engine's contract.

It covers the model's configuration and, of every tensor in every safetensors file, the name, type, shape, offsets and three
samples of its bytes. It selects the node's memory and what earlier releases have stored, so it must not change. Which engines
share blocks is decided by ``weft_kv.revision``.
"""

from __future__ import annotations

import hashlib
import json
import struct
from pathlib import Path
from typing import BinaryIO

SAMPLE_BYTES = 1024
"""Size of the samples at the beginning, the middle and the end of each tensor."""

UNNAMED = "unnamed"
"""Stands for the digest of weights that are in no safetensors files."""

HEADER_BYTES_MAX = 100 << 20
"""Limit of the safetensors format."""


class FingerprintError(Exception):
    """There is no digest."""


def of_folder(folder: str) -> str:
    """Digest of the weights in a folder, as 32 hexadecimal digits. It does not depend on the folder's name."""
    files = sorted(Path(folder).glob("*.safetensors"))
    if not files:
        message = f"no *.safetensors in '{folder}'"
        raise FingerprintError(message)
    # This file has the scale of an adapter, which is not among the tensors.
    files += sorted(Path(folder).glob("adapter_config.json"))
    digest = hashlib.sha256(b"weft weights 1")
    for path in files:
        if path.suffix == ".json":
            digest.update(path.read_bytes())
        else:
            with path.open("rb") as file:
                _safetensors(digest, file, path)
    return digest.hexdigest()[:32]


def of_model(name: str, revision: str | None = None) -> str:
    """Digest of a model's weights and configuration. ``name`` is a folder, or a name on the Hugging Face hub."""
    folder = folder_of(name, revision)
    config = Path(folder, "config.json")
    described = json.loads(config.read_text()) if config.is_file() else {}
    described.pop("transformers_version", None)
    return of_text(f"{of_folder(folder)} {json.dumps(described, sort_keys=True)}")


def folder_of(name: str, revision: str | None = None) -> str:
    """Return the folder with the weights of a model on this machine."""
    if Path(name).is_dir():
        return name
    try:
        from huggingface_hub import snapshot_download  # noqa: PLC0415 - not every engine has it

        return str(snapshot_download(name, revision=revision, local_files_only=True))
    except Exception as error:
        message = f"cannot find the weights of '{name}' ({error})"
        raise FingerprintError(message) from error


def of_text(text: str) -> str:
    """Digest of a configuration, as 32 hexadecimal digits."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def _safetensors(digest: hashlib._Hash, file: BinaryIO, path: Path) -> None:
    try:
        (header_bytes,) = struct.unpack("<Q", file.read(8))
        if header_bytes > HEADER_BYTES_MAX:
            message = f"a header of {header_bytes} bytes"
            raise ValueError(message)  # noqa: TRY301 - said once, below
        header = file.read(header_bytes)
        tensors = json.loads(header)
        digest.update(header)
        data = 8 + header_bytes
        for name in sorted(tensors.keys() - {"__metadata__"}):
            begin, end = tensors[name]["data_offsets"]
            for at in (begin, (begin + end) // 2, max(begin, end - SAMPLE_BYTES)):
                file.seek(data + at)
                digest.update(file.read(min(SAMPLE_BYTES, end - at)))
    except (ValueError, KeyError, TypeError, AttributeError, OSError, struct.error) as error:
        message = f"'{path}' is not a safetensors file ({error})"
        raise FingerprintError(message) from error
