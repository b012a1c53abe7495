"""Builds all packages from the debug programs of `make test`, and runs what is in them. roots.py also installs them."""

import hashlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tarfile

import pytest
import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
HELM = os.environ.get("HELM", str(ROOT / "target/chart/helm"))


def output(*command: str | pathlib.Path, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


@pytest.fixture(scope="session")
def packages(tmp_path_factory) -> pathlib.Path:
    programs = os.environ.get("PROGRAMS")
    if not programs or not shutil.which("dpkg-deb"):
        pytest.skip("set PROGRAMS to a folder with built programs, as `make test` does, on Debian")
    if subprocess.run(["git", "-C", ROOT, "rev-parse", "HEAD"], capture_output=True).returncode != 0:
        pytest.skip("packages are named by their commit: run this in a git checkout")
    out = tmp_path_factory.mktemp("packages")
    output(ROOT / "deploy/packages/build.py", "--programs", programs, "--out", out)
    return out


def the(packages: pathlib.Path, pattern: str) -> pathlib.Path:
    """The package whose name matches. All have the commit in it."""
    (found,) = packages.glob(pattern)
    commit = output("git", "-C", ROOT, "rev-parse", "--short=12", "HEAD").strip()
    assert commit in found.name or "-dev" not in found.name
    return found


def is_weft(folder: pathlib.Path) -> bool:
    """Whether a folder has the programs, without their debug information."""
    for program in ("weft", "weft-lab"):
        assert ".debug_info" not in output("readelf", "--sections", folder / program)
        assert output(folder / program, "--version").startswith("weft")
    return True


def test_the_checksums_are_right_wherever_the_files_lie(packages):
    assert "FAILED" not in output("sha256sum", "--check", "SHA256SUMS", cwd=packages)
    assert len((packages / "SHA256SUMS").read_text().splitlines()) == len(list(packages.iterdir())) - 1


def test_the_tarball_has_programs_and_manual(packages, tmp_path):
    output("tar", "--extract", "--file", the(packages, "weft-*-linux-*.tar.gz"), "--directory", tmp_path)
    (folder,) = tmp_path.iterdir()
    assert is_weft(folder / "bin")
    # The units' manual tells people to copy them from here.
    assert (folder / "deploy/systemd/weft@.service").is_file() and (folder / "deploy/systemd/README.md").is_file()


def test_the_debian_package_has_the_units_of_the_manual(packages, tmp_path):
    package = the(packages, "weft_*.deb")
    output("dpkg-deb", "--extract", package, tmp_path)
    assert is_weft(tmp_path / "usr/bin")
    units = tmp_path / "usr/lib/systemd/system"
    for unit in (path for path in units.rglob("*") if path.is_file()):
        assert unit.read_bytes() == (ROOT / "deploy/systemd" / unit.relative_to(units)).read_bytes()
    assert "libc6 (>= 2." in output("dpkg-deb", "--field", package, "Depends")


def test_the_wheel_brings_the_connectors_and_the_programs(packages, tmp_path):
    wheel = the(packages, "weft_kv-*.whl")
    output(sys.executable, "-m", "pip", "install", "--no-deps", "--no-index", "--target", tmp_path, wheel)
    assert is_weft(tmp_path / "bin")
    asked = output(sys.executable, "-c", "import weft_kv; print(weft_kv.__version__)", env={"PYTHONPATH": str(tmp_path)})
    assert asked.strip() in wheel.name


def test_the_image_runs_weft_as_nobody(packages, tmp_path):
    image = tarfile.open(the(packages, "weft-image-*.tar"))

    def blob(descriptor: dict) -> bytes:
        content = image.extractfile("blobs/" + descriptor["digest"].replace(":", "/")).read()
        assert descriptor["digest"] == "sha256:" + hashlib.sha256(content).hexdigest() and descriptor["size"] == len(content)
        return content

    index = json.load(image.extractfile("index.json"))
    manifest = json.loads(blob(index["manifests"][0]))
    config = json.loads(blob(manifest["config"]))["config"]
    (tmp_path / "root").mkdir()
    for layer in manifest["layers"]:
        (tmp_path / "layer").write_bytes(blob(layer))
        output("tar", "--extract", "--file", tmp_path / "layer", "--directory", tmp_path / "root")
    assert config["User"] == "65532:65532" and config["Entrypoint"] == ["/usr/bin/weft"]
    assert is_weft(tmp_path / "root/usr/bin")


def test_the_chart_installs_the_image(packages):
    (name,) = json.load(tarfile.open(the(packages, "weft-image-*.tar")).extractfile("manifest.json"))[0]["RepoTags"]
    objects = yaml.safe_load_all(output(HELM, "template", "weft", the(packages, "weft-*.tgz"), "--namespace", "weft"))
    (router,) = [found for found in objects if found and found["kind"] == "Deployment"]
    assert router["spec"]["template"]["spec"]["containers"][0]["image"] == name


def test_the_bill_of_materials_has_what_is_in_the_programs(packages):
    names = {part["name"] for part in json.loads(the(packages, "weft-*.cdx.json").read_text())["components"]}
    assert {"tokio", "ring", "pyo3", "libc6"} <= names
    assert not {"proptest", "s3s", "shuttle", "weft"} & names, "those of tests, and weft itself"


def test_the_provenance_names_the_commit_and_all_files(packages):
    provenance = json.loads(the(packages, "weft-*.provenance.json").read_text())
    (source, *_) = provenance["predicate"]["buildDefinition"]["resolvedDependencies"]
    assert source["digest"]["gitCommit"] == output("git", "-C", ROOT, "rev-parse", "HEAD").strip()
    found = {subject["name"]: subject["digest"]["sha256"] for subject in provenance["subject"]}
    expected = dict(reversed(line.split()) for line in (packages / "SHA256SUMS").read_text().splitlines())
    del expected[the(packages, "weft-*.provenance.json").name]
    assert found == expected
