"""The released versions, and how to get a program of one."""

import pathlib
import subprocess
import sys
import time

from cluster import ROOT

# Commits of all releases whose users can upgrade to this version, oldest first. Each has a folder here, which record.py fills.
RELEASES = ["88fda913", "f29358a9", "48ee7d3d", "03f06e94"]


def folder_of(release: str) -> pathlib.Path:
    """Where a release is built."""
    return ROOT / "target/released" / release


def built(release: str) -> pathlib.Path:
    """The binary of a release, which is built from git's history if it is not there."""
    folder = folder_of(release)
    weft = folder / "build/debug/weft"
    if weft.exists():
        return weft
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True)
    if archive.returncode:
        sys.exit(
            f"The released commit {release} is not in this clone: run `git fetch --unshallow`, or pass the binary of that release, "
            f"`make upgrade RELEASED=path/to/weft`. git says: {archive.stderr.decode().strip()}"
        )
    print(f"Building the release {release}, once (half an hour on two cores) ...", flush=True)
    began, sources = time.monotonic(), folder / "sources"
    sources.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "--extract"], input=archive.stdout, cwd=sources, check=True)
    command = ["cargo", "build", "--locked", "--quiet", "--workspace", "--bins", "--target-dir", str(folder / "build")]
    if subprocess.run(command, cwd=sources).returncode:
        sys.exit(f"The release {release} does not build: see above, and {sources}")
    print(f"Built {weft} in {(time.monotonic() - began) / 60:.0f} minutes")
    return weft
