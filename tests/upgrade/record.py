#!/usr/bin/env python3
"""Records what users of a release have: data that its processes stored, and a list of what can be written against it. Both are in a folder
with the release's name, beside configuration files with all of its settings, which are written by hand.

    tests/upgrade/record.py RELEASE [--weft PATH --sources FOLDER]
"""

import argparse
import pathlib
import re
import sys
import tempfile
import tomllib

import commands
import fixture
import surface
from cluster import Ended, Failed
from releases import built, folder_of

# Documented, but only tests can set them: a file that has one is refused.
NOT_IN_FILES = {"gone_after"}


def settings(value, place: str = ""):
    """Names of all settings in a configuration file."""
    for name, inner in value.items():
        yield place + name
        for one in inner if isinstance(inner, list) else [inner]:
            if isinstance(one, dict):
                yield from settings(one, f"{place}{name}{'[]' if isinstance(inner, list) else ''}.")


def unset(sources: pathlib.Path, configs: pathlib.Path) -> list[str]:
    """Settings of the documentation that no configuration file has."""
    left, known, place = [], set(), ""
    for line in (sources / "docs/config.md").read_text().splitlines():
        if line.startswith("## weft "):
            files, place = configs.glob(f"{line.removeprefix('## weft ')}*.toml"), ""
            known = {name for file in files for name in settings(tomllib.loads(file.read_text()))}
        elif heading := re.match(r"### `(.*)`", line):
            place = f"{heading[1]}."
        elif (row := re.match(r"\| `(\w+)` \|", line)) and place + row[1] not in known | NOT_IN_FILES:
            left.append(place + row[1])
    return left


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="commit of the release")
    parser.add_argument("--weft", type=pathlib.Path, help="binary of the release; by default, it is built")
    parser.add_argument("--sources", type=pathlib.Path, help="folder with its sources; by default, those from which it was built")
    parser.add_argument("--subnet", default="127.0.81", help="first three octets of the processes' addresses")
    args = parser.parse_args()
    weft, target = str((args.weft or built(args.release)).resolve()), fixture.HERE / args.release
    sources = args.sources or folder_of(args.release) / "sources"
    if left := unset(sources, target / "config"):
        sys.exit(f"record.py: add these settings, with valid values, to the files in {target}/config: {', '.join(left)}")
    lines = None
    try:
        with tempfile.TemporaryDirectory(prefix="weft-record-") as folder:
            cluster = fixture.small_cluster(pathlib.Path(folder), args.subnet)
            try:
                fixture.pack(fixture.store(cluster, weft), target / "data.tar.xz")
            finally:
                cluster.kill()
        # Fields that are not always there are no part of the list.
        for _ in range(2):
            with tempfile.TemporaryDirectory(prefix="weft-record-") as folder:
                cluster = fixture.small_cluster(pathlib.Path(folder), args.subnet)
                stored = fixture.unpack(args.release, cluster)
                try:
                    cluster.start(weft, *cluster.members, *cluster.nodes)
                    cluster.start(weft, *fixture.PROBES.values(), *cluster.routers)
                    found = surface.of_answers(cluster, weft, stored)
                finally:
                    cluster.kill()
            lines = found if lines is None else lines & found
    except (Failed, Ended) as error:
        sys.exit(f"record.py: {error}")
    lines |= commands.of(weft) | surface.of_sources(sources)
    values = (sources / "charts/weft/values.yaml").read_text().splitlines(keepends=True)
    (target / "values.yaml").write_text("".join(line for line in values if line.strip() and not line.strip().startswith("#")))
    (target / "surface.txt").write_text("".join(f"{line}\n" for line in sorted(lines)))
    print(f"{len(lines)} lines in {target}/surface.txt; {(target / 'data.tar.xz').stat().st_size >> 10} KiB of data beside it")


if __name__ == "__main__":
    main()
