"""The chart as Argo CD applies it: rendered without the cluster, again and again. Every labelled pod gets weft meanwhile."""

import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import images
import stock
from release import HELM
from up import ROOT, await_that, kubectl, run


def sync(*values: str) -> None:
    values = (stock.SMALL, f"image.repository={images.REGISTRY}/weft", "engines.namespaces={chat}", *values)
    manifests = run(HELM, "template", "weft", ROOT / "charts/weft", "-nweft", "--skip-tests", *(f"--set={one}" for one in values))
    kubectl("apply", "-f-", input=manifests)
    kubectl("rollout", "status", "deployment/weft-injector", "--timeout=5m")


def is_injected() -> bool:
    pod = stock.workload("", "engine", {}, {"weft/inject": "true"})["spec"]["template"] | {"apiVersion": "v1", "kind": "Pod"}
    pod["metadata"]["name"] = "engine"
    return "weft/injected" in kubectl("create", "-nchat", "--dry-run=server", "-ojson", "-f-", input=json.dumps(pod))


def create_pods(is_over: threading.Event) -> list[bool]:
    results = []
    while not is_over.wait(0.1):
        results.append(is_injected())
    return results


def refusal_of(**changes) -> str:
    """What the API server says if an injector changes these fields of its webhook."""
    (configuration,) = json.loads(kubectl("get", "mutatingwebhookconfigurations", "-ojson"))["items"]
    configuration["webhooks"][0] |= changes
    command = ["kubectl", "replace", "--as=system:serviceaccount:weft:weft-injector", "--dry-run=server", "-f-"]
    return subprocess.run(command, input=json.dumps(configuration), capture_output=True, text=True).stderr


def main() -> None:
    stock.namespace("weft", "privileged")
    stock.namespace("chat", "baseline")
    kubectl("config", "set-context", "--current", "--namespace=weft")
    sync()
    await_that("pods get weft", is_injected)
    is_over = threading.Event()
    with ThreadPoolExecutor() as pool:
        creating = pool.submit(create_pods, is_over)
        try:
            sync()
            # This replaces the injectors.
            sync("engines.drainSeconds=99")
        finally:
            is_over.set()
    results = creating.result()
    print(f"{sum(results)} of {len(results)} pods have got weft", flush=True)
    assert results and all(results)
    assert not refusal_of()
    assert "may only change the caBundle" in refusal_of(objectSelector={})

    kubectl("delete", "mutatingwebhookconfigurations", "--all")
    await_that("the webhook is gone", lambda: not is_injected())
    sync("engines.drainSeconds=99")
    await_that("a new webhook trusts the running injectors", lambda: all(is_injected() for _ in range(10)))


if __name__ == "__main__":
    with stock.test_bed("chat"):
        main()
