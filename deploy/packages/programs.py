"""The programs of a release, as `make release` leaves them in one folder, without their debug information."""

import platform
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

import licences

PROGRAMS = ("weft", "weft-lab")

LIBRARIES = {"libc.so.6", "libm.so.6", "libgcc_s.so.1", "ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"}
"""Libraries that every Linux with glibc has."""


@dataclass(frozen=True)
class Programs:
    """What all packages contain."""

    built: Path
    """Where cargo has left them, and the extension module."""
    folder: Path
    licences: Path
    """Licences of the libraries in the programs."""


def prepare(built: Path, work: Path) -> Programs:
    """Take the programs out of the folder in which cargo built them."""
    prepared = Programs(built, work / "programs", work / "LIBRARIES")
    prepared.folder.mkdir(parents=True)
    for name in PROGRAMS:
        strip(built / name, prepared.folder / name)
    licences.write(prepared.licences)
    return prepared


def strip(file: Path, into: Path) -> None:
    """Copy a program or a library without its symbols."""
    if not file.is_file():
        raise SystemExit(f"no {file.name} in {file.parent}: build it with 'make release', or name another folder")
    subprocess.run(["strip", "-o", str(into), str(file)], check=True)


def glibc(*files: Path) -> tuple[int, int]:
    """Return the oldest glibc that all these files run with: the newest version of a symbol that they take from it."""
    command = ["readelf", "--dynamic", "--version-info", "--wide", *map(str, files)]
    needs = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    others = set(re.findall(r"\(NEEDED\) .*\[(.*)\]", needs)) - LIBRARIES
    if others:
        raise SystemExit(f"{', '.join(map(str, files))} need {', '.join(others)}, which not every host has: link it statically")
    found = {(int(major), int(minor)) for major, minor in re.findall(r"Name: GLIBC_(\d+)\.(\d+)", needs)}
    return max(found)


def architecture() -> str:
    """Return this machine's architecture, as Debian and container images name it."""
    names = {"x86_64": "amd64", "aarch64": "arm64"}
    if platform.machine() not in names:
        raise SystemExit(f"weft has no packages for {platform.machine()}: expected one of {', '.join(names)}")
    return names[platform.machine()]
