#!/usr/bin/env python3
"""Lints and tests what has changed since a commit, for `make check`: check.py [COMMIT]

Crates that only depend on a changed one are left to `make test`, and so are the slow tests of .config/nextest.toml.
"""

import os
import subprocess
import sys
import time
import tomllib
from pathlib import Path

OF_ALL_CRATES = {"Cargo.toml", "Cargo.lock", "clippy.toml", "clippy.pure.toml", "rust-toolchain.toml"}
START_PROGRAMS = {"weft-cluster-tests", "weft-chaos"}
"""Crates whose tests need `make build`."""
TARGETS = {
    "versions": ("connectors/", "tests/versions/"),
    "build stage-pace": ("connectors/", "node/store/", "tests/pace/"),
    "build stage-twins": ("connectors/", "tests/twins/"),
    "chart": ("charts/", "tests/chart/"),
    "site": ("docs/",),
}
"""Targets of make, and the folders that they test."""


def git(*arguments: str) -> list[str]:
    listed = subprocess.run(["git", *arguments], capture_output=True, text=True)
    if listed.returncode:
        sys.exit(f"{listed.stderr}`make check` needs a checkout, and a commit of it as BASE. `make test` needs neither.")
    return listed.stdout.split("\0")[:-1]


def changed_since(commit: str) -> list[str]:
    return git("diff", "-z", "--name-only", "--no-renames", commit, "--") + git(
        "ls-files", "-z", "--others", "--exclude-standard"
    )


def crates_of(files: list[str]) -> set[str]:
    folders = tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["members"]
    if not OF_ALL_CRATES.intersection(files):
        folders = {next((str(up) for up in Path(file).parents if str(up) in folders), "") for file in files} - {""}
    return {tomllib.loads(Path(folder, "Cargo.toml").read_text())["package"]["name"] for folder in folders}


def commands_for(files: list[str]) -> list[str]:
    crates = crates_of(files)
    packages = " ".join(f"-p {crate}" for crate in sorted(crates))
    commands = (
        [f"cargo fmt --check {packages}", f"cargo clippy --locked --all-targets {packages} -- -D warnings"] if crates else []
    )
    if any(file.endswith((".py", ".pyi", "ruff.toml", "pyproject.toml")) for file in files):
        commands.append("make verify-python")
    if crates & START_PROGRAMS:
        commands.append("make build")
    commands.append(f"cargo nextest run --locked --profile check -p weft-tidy {packages}")
    return commands + [f"make {target}" for target, folders in TARGETS.items() if any(file.startswith(folders) for file in files)]


def main() -> None:
    os.chdir(Path(__file__).parent.parent)
    files = changed_since(sys.argv[1]) if sys.argv[1:] else changed_since("HEAD") or changed_since("HEAD~")
    begun, failed = time.monotonic(), []
    for command in commands_for(files):
        print(command, flush=True)
        if subprocess.run(command.split()).returncode:
            failed.append(f"Failed: {command}")
    print(f"Checked {len(files)} changed files in {time.monotonic() - begun:.0f} s.")
    sys.exit("\n".join(failed) or 0)


if __name__ == "__main__":
    main()
