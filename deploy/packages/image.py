#!/usr/bin/env python3
"""The container image: the programs, the Python package for engines' pods, and a few Debian packages.

It has no shell, and runs as user 65532.
"""

import argparse
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import oci
import python_wheel
from programs import Programs, architecture, prepare
from release import ROOT, Release, of_checkout

# Loaded only if a node is configured for RDMA.
VERBS = ("libibverbs1", "ibverbs-providers", "libnl-3-200", "libnl-route-3-200")
PACKAGES = ("libc6", "libgcc-s1", "ca-certificates", "tzdata", "base-files", "netbase", *VERBS)
USER = 65532
HOME = "home/nonroot"


def download(into: Path) -> list[Path]:
    """Download the Debian packages, of the release of Debian that runs here."""
    into.mkdir()
    # By default, apt drops its privileges to download packages, and then cannot write to this folder.
    command = ["apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", *PACKAGES]
    done = subprocess.run(command, cwd=into, capture_output=True, text=True, check=False)
    if done.returncode != 0 and os.geteuid() == 0:
        # A new machine does not know any packages, and an older one may know some that are gone.
        subprocess.run(["apt-get", "-qq", "update"], check=False)
        done = subprocess.run(command, cwd=into, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"cannot download the image's packages. This takes Debian and a recent 'apt-get update':\n{done.stderr}")
    return sorted(into.iterdir())


def unpack(packages: list[Path], root: Path) -> None:
    """Unpack the Debian packages, and add what their installation would create."""
    root.mkdir(parents=True)
    for package in packages:
        subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
    certificates = sorted((root / "usr/share/ca-certificates/mozilla").iterdir())
    (root / "etc/ssl/certs/ca-certificates.crt").write_text("".join(file.read_text() for file in certificates))
    for unused in ("bug", "doc", "lintian", "locale", "man"):
        shutil.rmtree(root / "usr/share" / unused, ignore_errors=True)
    nonroot = f"nonroot:x:{USER}:{USER}:nonroot:/{HOME}:/sbin/nologin"
    (root / "etc/passwd").write_text(f"root:x:0:0:root:/root:/sbin/nologin\n{nonroot}\n")
    (root / "etc/group").write_text(f"root:x:0:\nnonroot:x:{USER}:\n")
    (root / HOME).mkdir(parents=True)


def write(programs: Programs, packages: list[Path], release: Release, name: str, archive: Path, work: Path) -> None:
    """Write the image `name`, such as `weft:0.1.0`. The programs are the last layer, the only one that each release changes."""
    unpack(packages, work / "base")
    shutil.copytree(programs.folder, work / "programs/usr/bin")
    (work / "programs/usr/share/doc/weft").mkdir(parents=True)
    shutil.copy(programs.licences, work / "programs/usr/share/doc/weft")
    python = work / "programs/usr/share/weft/python"
    python_wheel.unpacked(programs.built / python_wheel.EXTENSION, release, python)
    shutil.copy(python / "weft_kv/injected/sitecustomize.py", python)
    layers = [oci.Layer(work / "base", "Debian packages", {HOME: USER}), oci.Layer(work / "programs", "weft", {})]
    labels = {
        "title": "weft",
        "description": "Prefix-aware router and shared KV cache for vLLM and SGLang",
        "licenses": "Apache-2.0",
        "version": release.version,
        "revision": release.commit,
    }
    config = {
        "User": f"{USER}:{USER}",
        "Env": ["PATH=/usr/bin", "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt"],
        "Entrypoint": ["/usr/bin/weft"],
        "WorkingDir": f"/{HOME}",
        "Labels": {f"org.opencontainers.image.{key}": value for key, value in labels.items()},
    }
    oci.write(layers, config, architecture(), name, release.seconds, archive, work)


def main() -> None:
    """Write only the image, for tests and for one host."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--programs", type=Path, default=ROOT / "target/release-build/release", help="folder of the programs")
    parser.add_argument("name", help="name of the image, such as weft:dev")
    parser.add_argument("archive", type=Path, help="file for 'docker load'")
    args = parser.parse_args()
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        write(prepare(args.programs, work), download(work / "packages"), of_checkout(), args.name, args.archive, work / "image")


if __name__ == "__main__":
    main()
