#!/usr/bin/env python3
"""Installs each package in a bare Debian, and uses it there: a router in front of an engine, a whole cluster, and `weft doctor`.

    tests/packages/roots.py [--packages target/packages]

Needs root, debootstrap and bubblewrap, and the addresses of `weft up` on this host's loopback interface.
"""

import argparse
import contextlib
import json
import pathlib
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator

ROOT = pathlib.Path(__file__).resolve().parents[2]
MIRROR = "http://deb.debian.org/debian"
MODEL = ROOT / "weft/assets/sim-8b"
NOBODY = 65532
Inside = Callable[..., subprocess.Popen]
"""Starts a command in an installed root."""


def debian(folder: pathlib.Path) -> None:
    """Creates a Debian with Python, as on an engine's host, and nothing else that weft could use."""
    if not folder.exists():
        subprocess.run(
            ["debootstrap", "--variant=minbase", "--include=ca-certificates,python3-venv", "bookworm", folder, MIRROR], check=True
        )


def inside(root: pathlib.Path, *options: str) -> Inside:
    """Commands run as an ordinary user, who can only write to the home folder and to /tmp."""
    home = root / "home/nonroot"
    home.mkdir(parents=True, exist_ok=True)
    shutil.chown(home, NOBODY, NOBODY)
    sandbox = [
        "setpriv",
        f"--reuid={NOBODY}",
        f"--regid={NOBODY}",
        "--clear-groups",
        "bwrap",
        "--ro-bind",
        root,
        "/",
        "--bind",
        home,
        "/home/nonroot",
        "--chdir",
        "/home/nonroot",
        "--proc",
        "/proc",
        "--dev",
        "/dev",
        "--tmpfs",
        "/tmp",
        "--ro-bind",
        MODEL,
        "/tmp/model",
        "--unshare-pid",
        "--die-with-parent",
        "--clearenv",
        *options,
    ]
    return lambda *command: subprocess.Popen([*sandbox, *command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def unpack(archive: bytes, folder: pathlib.Path) -> None:
    folder.mkdir(exist_ok=True)
    subprocess.run(["tar", "--extract", "--gzip", "--file", "-", "--directory", folder], input=archive, check=True)


def of_tarball(packages: pathlib.Path, root: pathlib.Path) -> Inside:
    unpack(next(packages.glob("weft-*-linux-*.tar.gz")).read_bytes(), root / "opt")
    return inside(root, "--setenv", "PATH", f"/opt/{next((root / 'opt').iterdir()).name}/bin")


def of_debian(packages: pathlib.Path, root: pathlib.Path) -> Inside:
    shutil.copy(next(packages.glob("weft_*.deb")), root / "weft.deb")
    subprocess.run(
        ["chroot", root, "apt-get", "install", "-qq", "--no-install-recommends", "/weft.deb"],
        check=True,
        stdout=subprocess.DEVNULL,
    )
    return inside(root, "--setenv", "PATH", "/usr/bin")


def of_wheel(packages: pathlib.Path, root: pathlib.Path) -> Inside:
    wheel = shutil.copy(next(packages.glob("weft_kv-*.whl")), root)
    subprocess.run(["chroot", root, "python3", "-m", "venv", "/opt/engine"], check=True)
    subprocess.run(
        ["chroot", root, "/opt/engine/bin/pip", "install", "--quiet", "--no-index", f"/{pathlib.Path(wheel).name}"], check=True
    )
    subprocess.run(["chroot", root, "/opt/engine/bin/python", "-c", "import weft_kv"], check=True)
    return inside(root, "--setenv", "PATH", "/opt/engine/bin")


def of_image(packages: pathlib.Path, root: pathlib.Path) -> Inside:
    """Runs commands with the image's own files, environment and user, as a container engine would."""
    shutil.rmtree(root)
    archive = tarfile.open(next(packages.glob("weft-image-*.tar")))
    (image,) = json.load(archive.extractfile("manifest.json"))
    for layer in image["Layers"]:
        unpack(archive.extractfile(layer).read(), root)
    config = json.load(archive.extractfile(image["Config"]))["config"]
    assert config["User"] == f"{NOBODY}:{NOBODY}" and config["WorkingDir"] == "/home/nonroot", config
    return inside(root, *(word for variable in config["Env"] for word in ("--setenv", *variable.split("=", 1))))


@contextlib.contextmanager
def running(process: subprocess.Popen, url: str) -> Iterator[None]:
    """Until the process answers at `url`, and then for as long as the caller takes."""
    try:
        for _ in range(600):
            with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=5):
                break
            if process.poll() is not None:
                raise RuntimeError(f"{' '.join(map(str, process.args))}: {process.stdout.read()}")
            time.sleep(0.1)
        yield
    finally:
        process.terminate()
        process.communicate()


def succeed(process: subprocess.Popen) -> str:
    output = process.communicate(timeout=600)[0]
    if process.returncode:
        raise RuntimeError(f"{' '.join(map(str, process.args))}: {output}")
    return output


def use(start: Inside) -> None:
    """What people install weft for."""
    body = json.dumps({"model": "sim-8b", "prompt": "Hello", "max_tokens": 8}).encode()
    completions = urllib.request.Request("http://127.0.0.1:8080/v1/completions", body, {"content-type": "application/json"})
    with (
        running(
            start(
                "weft-lab",
                "engine-sim",
                "--set",
                "endpoint=engine",
                "--set",
                "addr=127.0.0.1:8000",
                "--set",
                "model_folder=/tmp/model",
            ),
            "http://127.0.0.1:8000/v1/models",
        ),
        running(start("weft", "router", "--engine", "http://127.0.0.1:8000"), "http://127.0.0.1:7421/ready"),
        urllib.request.urlopen(completions, timeout=30) as answer,
    ):
        assert json.load(answer)["usage"]["completion_tokens"] == 8
    succeed(start("weft", "up", "--once", "--requests", "100"))
    with running(start("weft", "up", "--no-replay"), "http://127.0.0.31:7421/ready"):
        print(succeed(start("weft", "doctor")))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--packages", type=pathlib.Path, default=ROOT / "target/packages")
    parser.add_argument(
        "--debian", type=pathlib.Path, default=ROOT / "target/bookworm", help="folder of a bare Debian, which is created once"
    )
    args = parser.parse_args()
    debian(args.debian)
    for install in (of_tarball, of_debian, of_wheel, of_image):
        with tempfile.TemporaryDirectory() as work:
            # Of the user that the programs run as, too.
            pathlib.Path(work).chmod(0o755)
            root = pathlib.Path(work, "root")
            subprocess.run(["cp", "-a", args.debian, root], check=True)
            try:
                use(install(args.packages, root))
            except (RuntimeError, AssertionError, urllib.error.URLError) as error:
                sys.exit(f"roots.py: {install.__name__}: {error}")
        print(f"{install.__name__}: works", flush=True)


if __name__ == "__main__":
    main()
