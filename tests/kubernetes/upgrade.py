"""Upgrades the last release with `--reuse-values`, and rolls it back, while real vLLM engines serve through its routers.

The engines are set up as that release's README says. They have its Python package, with today's extension module.
"""

import os
import tempfile
import tomllib
from pathlib import Path

import images
import stock
from release import HELM
from rolling import Scenario
from stock import SECOND, THIRD, roster, settled
from up import ROOT, STATE, await_that, kubectl, run

RELEASE = "03f06e94"


def complete_package(folder: Path) -> None:
    """Adds what its wheel has beside the sources. Without the plugin's entry point, weft cannot read the weights."""
    run("strip", "-o", folder / "weft_kv/_native.abi3.so", f"{os.environ['BUILT']}/libweft_kv_native.so")
    plugins = tomllib.loads((folder / "pyproject.toml").read_text())["project"]["entry-points"]["vllm.general_plugins"]
    (info := folder / "weft_kv-0.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: weft-kv\nVersion: 0\n")
    (info / "entry_points.txt").write_text(f"[vllm.general_plugins]\nweft = {plugins['weft']}\n")


def start_engines(sources: Path) -> None:
    complete_package(sources / "connectors")
    for host in (SECOND, THIRD):
        run("cp", "-r", sources / "connectors", STATE / host / "lib/wheel")
    variables = [
        {"name": "PYTHONPATH", "value": "/opt/engines:/opt/wheel"},
        {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "WEFT_URL", "value": "http://$(POD_IP):8000"},
        {"name": "WEFT_ENDPOINT", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "TRANSFER", "valueFrom": {"configMapKeyRef": {"name": "weft-connection", "key": "vllm-kv-transfer-config"}}},
    ]
    volumes = [{"name": "weft", "hostPath": {"path": "/run/weft"}}, {"name": "wheel", "hostPath": {"path": "/var/lib/wheel"}}]
    mounts = [{"name": "weft", "mountPath": "/run/weft"}, {"name": "wheel", "mountPath": "/opt/wheel"}]
    args = [*stock.VLLM.split(), "--kv-transfer-config=$(TRANSFER)"]
    stock.start_two("weft", {"volumes": volumes}, args=args, env=variables, volumeMounts=mounts)


def change(image: str, *command: object) -> None:
    run(HELM, *command, "-n", "weft", "--wait", "--timeout=15m")
    running = ["get", "pods", "-n", "weft", "-lapp.kubernetes.io/component in (metadata,node,router)"]
    await_that(
        f"all run {image}", lambda: set(kubectl(*running, "-o", "jsonpath={..spec.containers[0].image}").split()) == {image}, 300
    )
    await_that("the same hosts have daemons", lambda: list(roster("nodes")) == [SECOND, THIRD])
    run(HELM, "test", "weft", "-n", "weft", "--logs")


def main(sources: Path) -> None:
    paths = "charts", "connectors/weft_kv", "connectors/pyproject.toml"
    run("git", "archive", "-o", sources / "all.tar", RELEASE, *paths, cwd=ROOT)
    run("tar", "-xf", "all.tar", cwd=sources)
    kubectl("label", "nodes", SECOND, THIRD, "pool=engines")
    values = f"{stock.SMALL},image.repository={images.REGISTRY}/weft,router.keyless=true,node.nodeSelector.pool=engines"
    # Both charts may have the same version, which is the default tag.
    values += ",image.tag=released"
    change(images.RELEASED, "install", "weft", sources / "charts/weft", "--create-namespace", "--set", values)
    start_engines(sources)
    first, second = settled("weft", "vllm", 2)
    scenario = Scenario(stock.chats("routers", stock.ROUTER))
    upgrade = ("upgraded", images.WEFT, "upgrade", "weft", ROOT / "charts/weft", "--reuse-values", "--set=image.tag=")
    for seed, (name, *step) in enumerate([upgrade, ("rolled back", images.RELEASED, "rollback", "weft")]):
        stock.ask(first, seed)
        scenario.phase(name, lambda step=step: change(*step))
        assert stock.ask(second, seed)["cached_tokens"] > 0, "what was cached before is a hit"


if __name__ == "__main__":
    with stock.test_bed(), tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
