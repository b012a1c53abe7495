"""Labelled pods of all kinds, with real engines: each uses the cache, or starts without it and says why."""

import json
import os

import images
import stock
from release import HELM, apply
from stock import HOST, SECOND, THIRD, VLLM, roster, settled, workload
from up import ROOT, await_that, kubectl, run

LABEL = {"weft/inject": "true"}
SGLANG = (
    "--model-path=/model --host=0.0.0.0 --port=8000 --served-model-name=tiny --device=cpu --attention-backend=torch_native "
    "--sampling-backend=pytorch --mem-fraction-static=0.2 --max-total-tokens=4096 --disable-overlap-schedule --sleep-on-idle "
    "--skip-server-warmup --enable-cache-report"
)
ON_CPU = "--hicache-ratio=2 --hicache-io-backend=direct --hicache-mem-layout=layer_first"
LATE_WEIGHTS = 'echo >>/dev/shm/starts; [ `wc -l </dev/shm/starts` -gt 2 ] || rm /model/*.safetensors; exec "$@"'
LAUNCHER = """import runpy, cpu_hicache
if __name__ == "__main__":
    runpy.run_module("sglang.launch_server", run_name="__main__")
"""


def helm(*words: str) -> None:
    run(HELM, "upgrade", "--install", "weft", ROOT / "charts/weft", "-n", "weft", "--create-namespace", "--reuse-values", *words)


def on(host: str) -> dict:
    return {"nodeSelector": {HOST: host}}


def install_without_room() -> None:
    values = f"{stock.SMALL},image.repository={images.REGISTRY}/weft,router.keyless=true,engines.namespaces={{a,b}}"
    helm("--set", values, "--set=node.hostMemory=1TiB,node.checkHosts=false")
    for what in ("deployment/weft-injector", "statefulset/weft-metadata"):
        kubectl("rollout", "status", "-n", "weft", what, "--timeout=5m")
    assert "Insufficient memory" in stock.broken()["pods"]


def vllm_before_the_daemons() -> None:
    """Two pods of one name. One is not root, and has a script and IPv6; the other has a connector, from a variable."""
    restricted = {"runAsUser": 1234, "runAsNonRoot": True, "allowPrivilegeEscalation": False}
    restricted |= {"capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}}
    script = {"command": ["sh", "-c"], "args": [f"cd /tmp && exec vllm serve {VLLM} --host ::"], "securityContext": restricted}
    # NIXL sets this, and engines that differ in it share no blocks.
    layout = {"name": "VLLM_SSM_CONV_STATE_LAYOUT", "value": "DS"}
    apply(workload("StatefulSet", "vllm", on(SECOND), LABEL, env=[layout], **script), "a")
    nixl = json.dumps({"kv_connector": "NixlConnector", "kv_role": "kv_both", "kv_buffer_device": "cpu"})
    variables = [{"name": "TRANSFER", "value": nixl}, {"name": "VLLM_PLUGINS", "value": ""}]
    args = [*VLLM.split(), "--kv-transfer-config=$(TRANSFER)"]
    apply(workload("StatefulSet", "vllm", on(THIRD), LABEL, args=args, env=variables), "b")
    (first,), (second,) = settled("a", "vllm"), settled("b", "vllm")
    stock.ask(second, 1)

    helm("--set=node.hostMemory=1GiB", "--wait")
    await_that("both have attached", lambda: list(roster("endpoints")) == ["vllm-0.a", "vllm-0.b"])
    url = roster("endpoints")["vllm-0.a"]["url"]
    assert url == f"http://[{first['status']['podIPs'][1]['ip']}]:8000"
    assert "NixlConnector" in kubectl("logs", "-n", "b", "vllm-0", "-c", "engine")
    stock.shares(url, second, seed=1)

    # With this label alone, routers know that the pod terminates, while its engine still takes requests.
    kubectl("delete", "statefulset", "vllm", "-n", "b", "--cascade=foreground")
    assert "an engine's pod has changed" in kubectl("logs", "-n", "weft", "deployment/weft-router")
    assert stock.ask(stock.ROUTER, 2)["endpoint"] == "vllm-0.a"
    kubectl("delete", "statefulset", "vllm", "-n", "a", "--cascade=foreground")


def sglang(name: str, host: str, labels: dict, command: str) -> dict:
    volumes = [{"name": "scripts", "configMap": {"name": "scripts"}}]
    cores = {"name": "SGLANG_CPU_OMP_THREADS_BIND", "value": ",".join(map(str, sorted(os.sched_getaffinity(0))))}
    engine = {"command": command.split(), "args": SGLANG.split(), "volumeMounts": [{"name": "scripts", "mountPath": "/scripts"}]}
    return workload("Deployment", name, on(host) | {"volumes": volumes}, labels, env=[cores], **engine)


def sglang_by_webhook_and_by_command() -> None:
    """SGLang's copies between device and host are those of `make engines`. One pod gets its weights only for its third start."""
    substitute = ROOT / "tests/engines/cpu_hicache.py"
    kubectl("create", "configmap", "scripts", "-n", "b", f"--from-file={substitute}", f"--from-literal=launch.py={LAUNCHER}")
    command = f"python3 /scripts/launch.py {ON_CPU}"
    late = sglang("labelled", SECOND, LABEL, command)
    late["spec"]["template"]["spec"]["containers"][0]["command"][:0] = ["sh", "-c", LATE_WEIGHTS, "sh"]
    apply(late, "b")
    manifest = json.dumps(sglang("in-git", THIRD, {}, command))
    kubectl(
        "apply",
        "-n",
        "b",
        "-f",
        "-",
        input=run(f"{os.environ['BUILT']}/weft", "inject", f"--image={images.WEFT}", input=manifest),
    )
    (labelled,) = settled("b", "labelled")
    assert labelled["status"]["containerStatuses"][0]["restartCount"] == 2
    stock.shares(labelled, *settled("b", "in-git"), seed=3)
    kubectl("delete", "deployments", "--all", "-n", "b")


def sglang_that_fails_with_weft() -> None:
    """With this setting, weft is below SGLang's hierarchical cache, which does not start on a CPU without that substitute."""
    apply(sglang("plain", SECOND, LABEL, 'python3 -m sglang.launch_server --weft {"harmless":["dtype"]}'), "b")
    (pod,) = settled("b", "plain")
    stock.ask(pod, 4)
    assert "the last starts with weft have failed" in stock.weft("status")
    kubectl("delete", "deployments", "--all", "-n", "b")


def idle(where: str, name: str, labels: dict) -> bool:
    """Starts a pod that only looks like an engine. Returns whether it has weft."""
    brief = {"terminationGracePeriodSeconds": 10}
    apply(workload("Deployment", name, brief, labels, command=["sleep"], args=["infinity"], readinessProbe=None), where)
    (pod,) = settled(where, name)
    return "weft/injected" in pod["metadata"]["labels"]


def is_left(where: str, name: str, labels: dict, reason: str) -> bool:
    return not idle(where, name, labels) and reason in kubectl("describe", "replicaset", "-n", where, f"-lapp={name}")


def groups() -> None:
    """The API has a LeaderWorkerSet, without its controller."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "leaderworkerset.x-k8s.io",
        "scope": "Namespaced",
        "names": {"kind": "LeaderWorkerSet", "plural": "leaderworkersets"},
    }
    spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    name = "leaderworkersets.leaderworkerset.x-k8s.io"
    apply({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name}, "spec": spec})
    kubectl("wait", "--for=condition=Established", f"crd/{name}")
    for group, of_workers in (("half", {}), ("whole", LABEL)):
        leader, worker = (workload("", group, {}, labels)["spec"]["template"] for labels in (LABEL, of_workers))
        spec = {"leaderWorkerTemplate": {"leaderTemplate": leader, "workerTemplate": worker}}
        apply(
            {"apiVersion": "leaderworkerset.x-k8s.io/v1", "kind": "LeaderWorkerSet", "metadata": {"name": group}, "spec": spec},
            "b",
        )
    assert is_left("b", "half", LABEL | {"leaderworkerset.sigs.k8s.io/name": "half"}, "label the workerTemplate")
    assert idle("b", "whole", LABEL | {"leaderworkerset.sigs.k8s.io/name": "whole"})


def pods_that_are_left_alone() -> None:
    assert is_left("c", "elsewhere", LABEL, "add c to engines.namespaces")
    assert is_left("b", "typo", {"weft/inject": "ture"}, "'ture'")
    helm("--set=imagePullSecrets[0].name=registry", "--wait", "--timeout=10m")
    assert is_left("b", "private", LABEL, "the Secret registry")
    kubectl("create", "secret", "generic", "registry", "-n", "b")
    kubectl("delete", "pvc", "weft-socket", "-n", "b", "--wait=false")
    assert is_left("b", "unclaimed", LABEL, "the claim weft-socket is missing")
    kubectl("delete", "deployments", "--all", "-n", "b")
    kubectl("wait", "--for=delete", "pvc/weft-socket", "-n", "b", "--timeout=5m")
    helm()
    assert is_left("b", "released", LABEL, "delete the PersistentVolume")
    kubectl("delete", "pv", kubectl("get", "pvc/weft-socket", "-n", "b", "-o", "jsonpath={.spec.volumeName}"))
    helm()
    assert idle("b", "early", LABEL), "the claim is about to be bound"
    kubectl("delete", "deployment", "weft-injector", "-n", "weft", "--cascade=foreground")
    assert not idle("b", "unseen", LABEL)
    assert "webhook" in stock.broken()


if __name__ == "__main__":
    with stock.test_bed("a", "b"):
        for where, level in (("a", "restricted"), ("b", "baseline"), ("c", "baseline")):
            stock.namespace(where, level)
        steps = [install_without_room, vllm_before_the_daemons, sglang_by_webhook_and_by_command, sglang_that_fails_with_weft]
        for step in (*steps, groups, pods_that_are_left_alone):
            step()
            print(step.__name__.replace("_", " "), flush=True)
