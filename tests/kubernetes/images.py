"""The images that the hosts have, made without a container engine."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from up import ROOT, await_that, run

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
REGISTRY = "registry.test"
WEFT = f"{REGISTRY}/weft:{VERSION}"
NEXT = f"{REGISTRY}/weft:next"
"""The same debug build, which behaves as the next release (transport/src/release.rs)."""
RELEASED = f"{REGISTRY}/weft:released"
ENGINES = f"{REGISTRY}/vllm-cpu:stock"
"""vLLM, SGLang and a tiny model, and nothing of weft. As with some vendors' images, Python finds them only by `PYTHONPATH`."""

FOLDER = ROOT / "target/kubernetes-images"


def prepare(built: Path, released: Path | None, venv: Path) -> Path:
    """Returns a root folder of containerd with all images. That of the engines is kept for the next run."""
    store = FOLDER / "containerd"
    FOLDER.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=FOLDER) as temporary:
        work = Path(temporary)
        archives = [pause(work / "pause"), *of_weft(work / "weft", built, released)]
        mark = FOLDER / next(venv.glob("installed-*")).name
        if not mark.exists():
            print("Making the image of the engines, once (4 GB) ...", flush=True)
            archives.append(of_engines(work / "engines", venv))
        load(archives, store)
    mark.touch()
    return store


def pause(work: Path) -> Path:
    """The image of the container that holds a pod's namespaces."""
    (root := work / "root").mkdir(parents=True)
    run("cc", "-static", "-xc", "-o", root / "pause", "-", input="#include <unistd.h>\nint main(void) { for (;;) pause(); }\n")
    return archive(root, "weft-pause:latest", {"Entrypoint": ["/pause"]}, work / "image")


def of_weft(work: Path, built: Path, released: Path | None) -> list[Path]:
    (root := work / "root").mkdir(parents=True)
    run(sys.executable, ROOT / "deploy/packages/image.py", "--programs", built, WEFT, work / "weft.tar")
    run("tar", "-xf", "weft.tar", cwd=work)
    (manifest,) = json.loads((work / "manifest.json").read_text())
    for layer in manifest["Layers"]:
        run("tar", "-xf", work / layer, cwd=root)
    config = json.loads((work / manifest["Config"]).read_text())["config"]
    archives = [work / "weft.tar", archive(root, NEXT, config | {"Env": [*config["Env"], "PROTOCOL_OF_WEFT=3"]}, work / "next")]
    if released:
        shutil.rmtree(root / "usr/share/weft")
        run("strip", "-o", root / "usr/bin/weft", released)
        archives.append(archive(root, RELEASED, config, work / "released"))
    return archives


def of_engines(work: Path, venv: Path) -> Path:
    (root := work / "root").mkdir(parents=True)
    (packages,) = venv.glob("lib/python3.*/site-packages")
    suites = {"python3.11": "bookworm", "python3.13": "trixie"}
    if packages.parent.name not in suites:
        raise RuntimeError(f"{venv} has {packages.parent.name}: expected that of a Debian, one of {', '.join(suites)}")
    needed = "python3-dev,libnuma1,libgomp1,g++,libssl-dev,procps"
    run("debootstrap", "--variant=minbase", f"--include={needed}", suites[packages.parent.name], root)
    shutil.copytree(packages, root / "opt/engines", symlinks=True, copy_function=os.link, ignore=shutil.ignore_patterns("weft*"))
    shutil.copy(venv / "bin/ninja", root / "usr/bin")
    launcher = Path(shutil.copy(venv / "bin/vllm", root / "usr/bin"))
    launcher.write_text("#!/usr/bin/python3\n" + launcher.read_text().partition("\n")[2])
    run(venv / "bin/python", ROOT / "tests/engines/tiny_model.py", root / "model")
    run("chmod", "-R", "a+rX", root / "model")
    environment = """PATH=/usr/bin:/usr/sbin PYTHONPATH=/opt/engines HOME=/tmp USER=engine OMP_NUM_THREADS=1 HF_HUB_OFFLINE=1
        VLLM_NO_USAGE_STATS=1 VLLM_CPU_KVCACHE_SPACE=1 VLLM_CPU_OMP_THREADS_BIND=nobind TORCHDYNAMO_DISABLE=1"""
    return archive(root, ENGINES, {"Entrypoint": ["vllm", "serve"], "Env": environment.split()}, work / "image")


def archive(root: Path, name: str, config: dict, work: Path) -> Path:
    """An image of one layer. Unlike a release's, it is not compressed, and keeps the times that Python's bytecode depends on."""
    work.mkdir()
    run("tar", "--numeric-owner", "--exclude=./dev/*", "-cf", work / "layer.tar", ".", cwd=root)
    layers = {"type": "layers", "diff_ids": ["sha256:" + run("sha256sum", work / "layer.tar").split()[0]]}
    image = {"architecture": run("dpkg", "--print-architecture"), "os": "linux", "config": config, "rootfs": layers}
    (work / "config.json").write_text(json.dumps(image))
    (work / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]))
    run("tar", "--remove-files", "-cf", "image.tar", "manifest.json", "config.json", "layer.tar", cwd=work)
    return work / "image.tar"


def load(archives: list[Path], store: Path) -> None:
    with tempfile.TemporaryDirectory() as state, (FOLDER / "containerd.log").open("w") as log:
        config = Path(state) / "config.toml"
        config.write_text('version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n')
        command = ["containerd", f"--config={config}", f"--root={store}", f"--state={state}", f"--address={state}/socket"]
        ctr = ["ctr", f"--address={state}/socket", "--namespace=k8s.io"]
        with subprocess.Popen(command, stderr=log) as containerd:
            try:
                await_that("containerd responds", lambda: run(*ctr, "version"))
                for one in archives:
                    run(*ctr, "images", "import", one)
            finally:
                containerd.terminate()
