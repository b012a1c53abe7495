"""Real engines as users have them before weft, their clients, and what weft says about them."""

import contextlib
import json
import re
import subprocess
from pathlib import Path

import images
from release import HELM, NAMESPACE, Load, apply
from up import HOSTS, PREFIX, await_that, kubectl

FIRST, SECOND, THIRD = (f"{PREFIX}-{number}" for number in HOSTS)
HOST = "kubernetes.io/hostname"
ROUTER = "http://weft-router.weft.svc:8080"
CLIENT = ["python3", "-c", Path(__file__).with_name("client.py").read_text()]
HIT_TOKENS = 384
"""Of the prompt of `ask`: its whole blocks."""
STARTS_WITHIN = 900
VLLM = (
    "/model --served-model-name=tiny --dtype=bfloat16 --max-model-len=2048 --block-size=32 --num-gpu-blocks-override=256 "
    "--enforce-eager --enable-prompt-tokens-details"
)
SMALL = (
    "node.hostMemory=1GiB,node.cpu=50m,metadata.resources.requests.cpu=50m,router.resources.requests.cpu=50m,"
    f"router.nodeSelector.kubernetes\\.io/hostname={FIRST}"
)
"""Values for hosts that share one machine. Routers stay on the host that no test takes away."""


def namespace(name: str, level: str) -> None:
    kubectl("create", "namespace", name)
    kubectl("label", "namespace", name, f"pod-security.kubernetes.io/enforce={level}")
    await_that("it has its service account", lambda: kubectl("get", "serviceaccount", "default", "-n", name))


def workload(kind: str, name: str, spec: dict, labels: dict | None = None, replicas: int = 1, **engine) -> dict:
    """A vLLM, unless `engine` has another command. `spec`: further fields of the pod."""
    probe = {"httpGet": {"path": "/v1/models", "port": 8000}, "periodSeconds": 3, "timeoutSeconds": 20}
    container = {"name": "engine", "image": images.ENGINES, "args": VLLM.split(), "readinessProbe": probe}
    container |= {"resources": {"limits": {"nvidia.com/gpu": 1}}} | engine
    container["volumeMounts"] = [{"name": "shm", "mountPath": "/dev/shm"}, *engine.get("volumeMounts", [])]
    volumes = [{"name": "shm", "emptyDir": {"medium": "Memory"}}, *spec.get("volumes", [])]
    spec = spec | {"enableServiceLinks": False, "containers": [container], "volumes": volumes}
    template = {"metadata": {"labels": {"app": name} | (labels or {})}, "spec": spec}
    outer = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": outer}


def start_two(where: str, spec: dict | None = None, **engine) -> None:
    """The Deployment and the Service `vllm`, with a pod on the second host and one on the third."""
    hosts = {"nodeSelectorTerms": [{"matchExpressions": [{"key": HOST, "operator": "NotIn", "values": [FIRST]}]}]}
    spread = {"maxSkew": 1, "topologyKey": HOST, "whenUnsatisfiable": "DoNotSchedule", "matchLabelKeys": ["pod-template-hash"]}
    placed = {
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": hosts}},
        "topologySpreadConstraints": [spread | {"labelSelector": {"matchLabels": {"app": "vllm"}}}],
    }
    apply(workload("Deployment", "vllm", placed | (spec or {}), replicas=2, **engine), where)
    kubectl("expose", "deployment/vllm", "-n", where, "--port=8000")
    settled(where, "vllm", 2)


def pods_of(where: str, app: str) -> list[dict]:
    found = json.loads(kubectl("get", "pods", "-n", where, f"-lapp={app}", "-o", "json"))["items"]
    return sorted(found, key=lambda pod: pod["spec"].get("nodeName", ""))


def settled(where: str, app: str, count: int = 1) -> list[dict]:
    """Waits until exactly so many pods are left, and ready. Returns them, by host."""

    def are_ready() -> bool:
        statuses = [pod["status"].get("containerStatuses", [{}])[0] for pod in pods_of(where, app)]
        assert all(status.get("restartCount", 0) < 3 for status in statuses), f"{app} in {where} keeps failing"
        return [status.get("ready") for status in statuses] == [True] * count

    await_that(f"{count} pods of {app} in {where} are ready", are_ready, STARTS_WITHIN)
    return pods_of(where, app)


def ask(to: dict | str, seed: int) -> dict:
    """Sends a prompt to a pod, or to a URL."""
    url = to if isinstance(to, str) else f"http://{to['status']['podIP']}:8000"
    line = json.loads(kubectl("exec", "-n", NAMESPACE, "client", "--", *CLIENT, url, "none", seed))
    assert "failure" not in line, line
    return line


def shares(first: dict | str, second: dict | str, seed: int) -> None:
    """One engine computes a prompt, and the other loads it. A load that a busy machine makes too slow is tried again."""
    for attempt in range(3):
        computed = ask(first, 10 * seed + attempt)
        loaded = ask(second, 10 * seed + attempt)
        print(
            f"  cached tokens at the first pod: {computed['cached_tokens']}; at the second: {loaded['cached_tokens']}", flush=True
        )
        assert computed["cached_tokens"] == 0 and loaded["text"] == computed["text"], (computed, loaded)
        if loaded["cached_tokens"] == HIT_TOKENS:
            return
    raise AssertionError("the second pod does not hit what the first has computed")


def chats(name: str, url: str, key: str = "none") -> Load:
    return Load(images.ENGINES, name=name, command=[*CLIENT, url, key, "chats"], host=FIRST)


def weft(*words: str) -> str:
    """Runs an operator's command, at a member whose host stays."""
    members = ["-lapp.kubernetes.io/component=metadata", f"--field-selector=spec.nodeName={FIRST}"]
    return kubectl("exec", "-n", "weft", kubectl("get", "pods", "-n", "weft", "-o", "name", *members), "--", "weft", *words)


def broken() -> dict[str, str]:
    """What `helm test` finds broken, by check."""
    tested = subprocess.run([HELM, "test", "weft", "-n", "weft", "--logs"], capture_output=True, text=True)
    found = dict(re.findall(r"(?mi)^broken +(\S+) +(.*)", tested.stdout))
    assert bool(found) == bool(tested.returncode), tested
    return found


def roster(kind: str) -> dict[str, dict]:
    return {one["id"]: one for one in json.loads(weft("status", "--json"))[kind]}


@contextlib.contextmanager
def test_bed(*namespaces: str):
    """Has the pod that `ask` needs. After a failure, it shows what happened in these namespaces."""
    namespace(NAMESPACE, "baseline")
    Load(images.ENGINES, name="client", command=["sleep", "infinity"], host=FIRST)
    try:
        yield
    except Exception:
        subprocess.run(["kubectl", "get", "pods", "--all-namespaces", "-o", "wide"])
        for where in ("weft", *namespaces):
            subprocess.run(["kubectl", "get", "events", "-n", where, "--field-selector=type!=Normal,reason!=Unhealthy"])
            subprocess.run(["kubectl", "logs", "-n", where, "--prefix", "--ignore-errors", "--tail=20", "-l!none"])
        raise
