"""The Python wheel `weft-kv`: the connectors, their extension module, and the programs, which pip puts beside `python`.

Formats: wheel 1.0, core metadata 2.4, and the platform tags of PEP 600.
"""

import base64
import configparser
import hashlib
import platform
import shutil
import time
import tomllib
import zipfile
from pathlib import Path

from archive import LEVEL
from programs import Programs, glibc, strip
from release import ROOT, Release

SOURCE = ROOT / "connectors"
EXTENSION = "libweft_kv_native.so"
"""The extension module, as cargo calls it."""
TAG = "cp311-abi3"
"""The extension module uses the stable interface of CPython 3.11: `abi3-py311` in Cargo.toml."""


def write(programs: Programs, extension: Path, release: Release, out: Path, work: Path) -> str:
    """Write the wheel, and return its name."""
    major, minor = glibc(extension, *sorted(programs.folder.iterdir()))
    tag = f"{TAG}-manylinux_{major}_{minor}_{platform.machine()}"
    distribution = f"weft_kv-{release.python}"
    info = unpacked(extension, release, work)
    shutil.copytree(programs.folder, work / f"{distribution}.data/scripts")
    (info / "licenses").mkdir()
    for licence in (ROOT / "LICENSE", programs.licences):
        shutil.copy(licence, info / "licenses")
    (info / "WHEEL").write_text(f"Wheel-Version: 1.0\nGenerator: weft\nRoot-Is-Purelib: false\nTag: {tag}\n")

    moment = time.gmtime(max(release.seconds, 315532800))[:6]  # A zip file's times begin in 1980.
    record = []
    with zipfile.ZipFile(out / f"{distribution}-{tag}.whl", "w", zipfile.ZIP_DEFLATED) as wheel:

        def add(name: str, content: bytes, mode: int) -> None:
            entry = zipfile.ZipInfo(name, moment)
            entry.external_attr = (0o100000 | mode) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, LEVEL)

        for file in sorted(path for path in work.rglob("*") if path.is_file()):
            name, content = str(file.relative_to(work)), file.read_bytes()
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
            record.append(f"{name},sha256={digest},{len(content)}\n")
            add(name, content, 0o755 if file.parent.name == "scripts" else 0o644)
        add(f"{info.name}/RECORD", "".join([*record, f"{info.name}/RECORD,,\n"]).encode(), 0o644)
    return f"{distribution}-{tag}.whl"


def unpacked(extension: Path, release: Release, folder: Path) -> Path:
    """Write the package as pip would install it, without the programs. Returns the folder of its metadata."""
    shutil.copytree(SOURCE / "weft_kv", folder / "weft_kv", ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    strip(extension, folder / "weft_kv/_native.abi3.so")
    return folder / describe(release, folder)


def describe(release: Release, work: Path) -> str:
    """Write the metadata, which is that of `pyproject.toml` with the README, and return the name of its folder."""
    project = tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]
    fields = [
        ("Metadata-Version", "2.4"),
        ("Name", project["name"]),
        ("Version", release.python),
        ("Summary", project["description"]),
        ("License-Expression", project["license"]),
        ("License-File", "LICENSE"),
        ("License-File", "LIBRARIES"),
        *(("Classifier", classifier) for classifier in project["classifiers"]),
        ("Requires-Python", project["requires-python"]),
        ("Description-Content-Type", "text/markdown"),
    ]
    info = work / f"weft_kv-{release.python}.dist-info"
    info.mkdir(parents=True, exist_ok=True)
    header = "".join(f"{name}: {value}\n" for name, value in fields)
    (info / "METADATA").write_text(f"{header}\n{(SOURCE / 'README.md').read_text()}")
    entry_points = configparser.ConfigParser()
    entry_points.read_dict(project["entry-points"])
    with (info / "entry_points.txt").open("w") as file:
        entry_points.write(file)
    return info.name
