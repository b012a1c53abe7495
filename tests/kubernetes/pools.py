"""Installs weft beside real engines that request most of their hosts, in two pools. No engine stays Pending."""

import json
import re
import subprocess

import images
import stock
from release import HELM, apply
from stock import FIRST, SECOND, THIRD, VLLM, settled
from up import ROOT, await_that, kubectl

KIND = "node.kubernetes.io/instance-type"
POOLS = {"roomy": (SECOND, 5), "tight": (THIRD, 4)}
"""The host of each, and the GiB that its engine leaves free."""


def helm(*values: str) -> subprocess.CompletedProcess:
    """The README's install. The first host has no GPUs, and runs all but the daemons."""
    placed = [f"{role}.nodeSelector.kubernetes\\.io/hostname={FIRST}" for role in ("metadata", "injector")]
    readme = f"image.repository={images.REGISTRY}/weft,node.hostMemory=50%,engines.namespaces={{chat}}"
    sets = [f"--set={value}" for value in (stock.SMALL, *placed, "metadata.members=1", readme, *values)]
    command = [HELM, "upgrade", "--install", "weft", ROOT / "charts/weft", "-nweft", "--create-namespace", "--wait", *sets]
    return subprocess.run(command, capture_output=True, text=True)


def deploy(pool: str, free_gib: float, labels: dict) -> None:
    """An engine below a shell. Its host has no room for a second one."""
    kib = int(kubectl("get", "node", POOLS[pool][0], "-ojsonpath={.status.allocatable.memory}").removesuffix("Ki"))
    resources = {"requests": {"memory": f"{kib - int(free_gib * 2**20)}Ki"}, "limits": {"nvidia.com/gpu": 1}}
    engine = {"command": ["sh", "-c"], "args": [f"vllm serve {VLLM}; echo ended"], "resources": resources}
    deployment = stock.workload("Deployment", pool, {"nodeSelector": {KIND: pool}}, labels, **engine)
    deployment["spec"]["strategy"] = {"type": "Recreate"}
    apply(deployment, "chat")


def rolled_out(pool: str) -> dict:
    kubectl("rollout", "status", "-nchat", f"deployment/{pool}", "--timeout=10m")
    return settled("chat", pool)[0]


def daemons() -> dict[str, str]:
    """The host memory of each running daemon, by host."""
    selectors = ("-lapp.kubernetes.io/component=node", "--field-selector=status.phase=Running")
    specs = [pod["spec"] for pod in json.loads(kubectl("get", "pods", "-nweft", "-ojson", *selectors))["items"]]
    return {spec["nodeName"]: re.search(r"host_memory=(\w+)", str(spec))[1] for spec in specs}


def main() -> None:
    label = {"weft/inject": "true"}
    stock.namespace("chat", "baseline")
    kubectl("label", "node", FIRST, "cloud.google.com/gke-accelerator-")
    for pool, (host, free_gib) in POOLS.items():
        kubectl("label", "node", host, f"{KIND}={pool}")
        deploy(pool, free_gib, {})
    for pool in POOLS:
        rolled_out(pool)

    refused = helm()
    advice = re.findall(r"--set '(node\.pools\.[^']+)'", refused.stderr)
    assert refused.returncode and len(advice) == len(POOLS), refused
    installed = helm(*advice)
    assert not installed.returncode, installed
    for pool, (_, free_gib) in POOLS.items():
        deploy(pool, free_gib, label)
    stock.shares(*map(rolled_out, POOLS), seed=1)
    assert daemons() == {SECOND: "2GiB", THIRD: "1GiB"}, daemons()
    assert not (broken := stock.broken()), broken
    print("installed with", *advice, flush=True)

    with subprocess.Popen(["kubectl", "logs", "-f", "-nchat", "deployment/tight", "-cengine"], stdout=subprocess.PIPE) as log:
        log.stdout.readline()
        deploy("tight", 1, label)
        assert log.stdout.read().splitlines()[-1] == b"ended", "the engine below the shell was killed"
    pod = rolled_out("tight")
    stock.ask(pod, 2)
    assert list(daemons()) == [SECOND]
    await_that("the test names the pod without the cache", lambda: pod["metadata"]["name"] in str(stock.broken()), 300)
    print("a larger engine has taken its daemon's place", flush=True)


if __name__ == "__main__":
    with stock.test_bed("chat"):
        main()
