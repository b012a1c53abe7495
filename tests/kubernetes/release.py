"""Runs weft as its users do: the chart, installed by helm into the cluster of KUBECONFIG, with a simulated engine on each host, and a pod
that sends requests to the routers' Service."""

import argparse
import json
import os
import subprocess
import tempfile
import threading
import time

import images
from up import ROOT, kubectl, run

HELM = os.environ.get("HELM", str(ROOT / "target/chart/helm"))
MODEL = ROOT / "weft/assets/sim-8b"
NAMESPACE, NAME = "weft-tests", "weft"
# Model of the engines that take minutes for an answer.
SLOW_MODEL = "sim-slow"


def arguments(description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--image", default=images.WEFT, help="an image that the cluster's hosts have, or can pull")
    return parser


class Release:
    """The chart, installed in its own namespace. Leaving the context removes both."""

    def __init__(self, image: str, values: dict):
        self.image, self.values = image, {"log": {"format": "text"}} | values

    def __enter__(self) -> "Release":
        clean()
        kubectl("create", "namespace", NAMESPACE)
        kubectl("create", "configmap", "-n", NAMESPACE, "sim-8b", f"--from-file={MODEL}")
        try:
            self.helm("install")
        except RuntimeError:
            self.__exit__(RuntimeError, None, None)
            raise
        return self

    def __exit__(self, kind, _error, _trace) -> None:
        if kind:
            logs = ["logs", "--prefix", "--tail=20", f"-lapp.kubernetes.io/instance={NAME}"]
            for about in (["get", "pods", "-o", "wide"], ["get", "events", "--field-selector=type!=Normal"], logs):
                print(subprocess.run(["kubectl", "-n", NAMESPACE, *about], capture_output=True, text=True).stdout, flush=True)
        clean()

    def helm(self, command: str, image: str | None = None, *flags: str) -> None:
        """Installs or upgrades the chart, and waits until all pods are ready."""
        repository, _, tag = (image or self.image).rpartition(":")
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(self.values | {"image": {"repository": repository, "tag": tag}}, file)
            file.flush()
            run(HELM, command, NAME, ROOT / "charts/weft", "-n", NAMESPACE, "-f", file.name, "--wait", "--timeout=10m", *flags)

    def roll_back(self) -> None:
        """Goes back to the revision before, and waits until all pods are ready."""
        run(HELM, "rollback", NAME, "-n", NAMESPACE, "--wait", "--timeout=10m")

    def test(self) -> None:
        run(HELM, "test", NAME, "-n", NAMESPACE, "--logs")

    def install_again(self) -> None:
        """Uninstalls the chart and installs it again. Volumes and the CA remain, and members come back at other addresses."""
        run(HELM, "uninstall", NAME, "-n", NAMESPACE)
        self.helm("install")

    def start_engines(self, kind: str = "DaemonSet", socket: bool = True, name: str = "engine", **settings: str) -> None:
        """Starts simulated engines as the chart's README describes it. By default there is one on each host, which is simplest to wait for."""
        sets = {"endpoint": '"$(POD_NAME)"', "addr": "0.0.0.0:8000", "url": "http://$(POD_IP):8000", "model_folder": "/model",
                "device_tokens": "20000", "event_tokens": "64"} | ({"node_socket": "/run/weft/node.sock"} if socket else {}) | settings
        fields = {"POD_IP": "status.podIP", "POD_NAME": "metadata.name"}
        volumes = [{"name": "model", "configMap": {"name": "sim-8b"}}]
        volumes += [{"name": "weft", "hostPath": {"path": "/run/weft", "type": "Directory"}}] if socket else []
        paths = {"model": "/model", "weft": "/run/weft"}
        engine = {
            "name": "engine", "image": self.image, "args": ["engine-sim", *(f"--set={key}={value}" for key, value in sets.items())],
            "env": [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()],
            "securityContext": {"runAsUser": 0}, "ports": [{"containerPort": 8000}], "readinessProbe": {"httpGet": {"path": "/health", "port": 8000}},
            "volumeMounts": [{"name": volume["name"], "mountPath": paths[volume["name"]]} for volume in volumes],
        }
        labels = {"app": name}
        pod = {"metadata": {"labels": labels}, "spec": {"enableServiceLinks": False, "containers": [engine], "volumes": volumes}}
        apply({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": {"selector": {"matchLabels": labels}, "template": pod}})
        rolled_out(f"{kind.lower()}/{name}")

    def start_slow_engines(self) -> None:
        """Starts engines that need 0.1 s for each token."""
        self.start_engines(name="slow-engine", served_models=f'["{SLOW_MODEL}"]', **{"pace.decode_step": "100ms"})


def second_release(first: Release) -> None:
    """Installs another cluster on the same hosts. With the default folders, it would take the first one's engines, so it is refused."""
    namespace = f"{NAMESPACE}-second"
    repository, _, tag = first.image.rpartition(":")
    values = first.values | {"image": {"repository": repository, "tag": tag}, "cluster": "second", "router": {"enabled": False}}
    values["metadata"] = first.values["metadata"] | {"members": 1, "persistence": {"enabled": False}}
    own = {"socketDir": f"/run/{namespace}", "stateDir": f"/var/lib/{namespace}"}
    try:
        for node in ({}, own):
            with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
                json.dump(values | {"node": first.values["node"] | node}, file)
                file.flush()
                command = [HELM, "install", NAME, ROOT / "charts/weft", "-n", namespace, "--create-namespace", "-f", file.name, "--wait",
                           "--timeout=5m"]
                done = subprocess.run(list(map(str, command)), capture_output=True, text=True)
            refused = "a folder belongs to one cluster" in done.stderr
            if refused == bool(node) or (node and done.returncode):
                raise RuntimeError(f"a second release {'with' if node else 'without'} its own folders: {done.stderr or 'was installed'}")
    finally:
        subprocess.run([HELM, "uninstall", NAME, "-n", namespace, "--wait"], capture_output=True)
        kubectl("delete", "namespace", namespace, "--ignore-not-found")


class Load:
    """`weft bench trace` in a pod, or another `command` that prints such lines. Collects its requests, with the errors of those that failed."""

    def __init__(self, image: str, *args: str, name: str = "load", command: list[str] | None = None, host: str | None = None):
        self.lines: list[dict] = []
        self.name = name
        args = ["bench", "trace", f"--url=http://{NAME}-router.{NAMESPACE}.svc:8080", "--log=/dev/stdout", "--json", *args]
        container = {"name": "load", "image": image, "args": args, "volumeMounts": [{"name": "traces", "mountPath": "/traces"}]}
        container |= {"command": command, "args": []} if command else {}
        volume = {"name": "traces", "configMap": {"name": "traces", "optional": True}}
        apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "nodeName": host, "restartPolicy": "Never", "enableServiceLinks": False, "containers": [container], "volumes": [volume]}})
        kubectl("wait", "-n", NAMESPACE, f"pod/{name}", "--for=jsonpath={.status.phase}=Running", "--timeout=60s")
        self.follows = subprocess.Popen(["kubectl", "logs", "-n", NAMESPACE, "-f", name], stdout=subprocess.PIPE, text=True)
        self.thread = threading.Thread(target=self._read, daemon=True)
        self.thread.start()

    @classmethod
    def generated(cls, image: str, requests: int, span: int, seed: int = 1) -> "Load":
        """Chats, tool calls and agents, all of them short."""
        return cls(image, f"--requests={requests}", f"--span={span}s", "--length-scale=0.1", f"--seed={seed}")

    @classmethod
    def of_long_answers(cls, image: str, seconds: int, every: int, span: int) -> "Load":
        """Answers of the slow engines that take so many seconds, one after the other in this interval."""
        rows = [{"timestamp": 1000 * at, "input_length": 512, "output_length": 10 * seconds, "hash_ids": [at]} for at in range(0, span, every)]
        trace = {"long.jsonl": "".join(json.dumps(row) + "\n" for row in rows)}
        apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "traces"}, "data": trace})
        return cls(image, "--trace=/traces/long.jsonl", f"--model={SLOW_MODEL}", "--timeout=10m", name="long-answers")

    def stop(self) -> None:
        kubectl("delete", "pod", "-n", NAMESPACE, self.name, "--grace-period=1")

    def _read(self) -> None:
        for line in self.follows.stdout:
            if "due_unix_s" in line:
                self.lines.append(json.loads(line))

    @property
    def failed(self) -> list[str]:
        return [f"{time.strftime('%H:%M:%S', time.gmtime(line['due_unix_s']))} {line['failure']}" for line in self.lines if "failure" in line]


def apply(thing: dict, namespace: str = NAMESPACE) -> None:
    kubectl("apply", "-n", namespace, "-f", "-", input=json.dumps(thing))


def rolled_out(what: str) -> None:
    kubectl("rollout", "status", "-n", NAMESPACE, what, "--timeout=10m")


def pods(component: str) -> list[str]:
    """Names of a component's pods that are not terminating."""
    labels = f"-lapp.kubernetes.io/instance={NAME},app.kubernetes.io/component={component}"
    found = json.loads(kubectl("get", "pods", "-n", NAMESPACE, "-o", "json", labels))
    return [pod["metadata"]["name"] for pod in found["items"] if "deletionTimestamp" not in pod["metadata"]]


def metric(pod: str, sample: str) -> float:
    """The value of one sample among a pod's metrics; 0 if there is none."""
    port = next(port for role, port in {"metadata": 7401, "node": 7411, "router": 7421}.items() if pod.startswith(f"{NAME}-{role}"))
    lines = kubectl("get", "--raw", f"/api/v1/namespaces/{NAMESPACE}/pods/{pod}:{port}/proxy/metrics").splitlines()
    return next((float(line.split()[-1]) for line in lines if line.startswith(sample + " ")), 0.0)


def clean() -> None:
    """Removes what an earlier run has left behind."""
    subprocess.run([HELM, "uninstall", NAME, "-n", NAMESPACE, "--wait"], capture_output=True)
    kubectl("delete", "namespace", NAMESPACE, "--ignore-not-found")
