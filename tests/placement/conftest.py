"""A real API server, scheduler and controllers of Kubernetes on loopback. Its hosts exist only as objects."""

import contextlib
import json
import os
import secrets
import subprocess
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
ADDRESS = "127.0.109.10"
KIND = "node.kubernetes.io/instance-type"


def until(test, seconds=120):
    end = time.monotonic() + seconds
    while not (result := test()):
        assert time.monotonic() < end, "it did not happen in time"
        time.sleep(0.5)
    return result


class Cluster:
    def __init__(self, folder):
        self.environment = os.environ | {"KUBECONFIG": f"{folder}/config", "KUBECACHEDIR": str(folder)}

    def run(self, *words, given=None):
        return subprocess.run(list(map(str, words)), input=given, capture_output=True, text=True, env=self.environment)

    def kubectl(self, *words, given=None):
        done = self.run("kubectl", *words, given=given and json.dumps(given))
        assert done.returncode == 0, done.stderr
        return done.stdout

    def get(self, *words):
        return json.loads(self.kubectl("get", "-ojson", *words))["items"]

    def create(self, kind, name, version="v1", **fields):
        thing = {"apiVersion": version, "kind": kind, **fields, "metadata": {"name": name, **fields.get("metadata", {})}}
        self.kubectl("create", "--validate=false", "-f-", given=thing)

    def add_host(self, name, gib, kind=None, cores=64, **spec):
        labels = {"nvidia.com/gpu.present": "true"} | ({KIND: kind} if kind else {})
        has = {"cpu": str(cores), "memory": f"{gib}Gi", "nvidia.com/gpu": "1", "pods": "110"}
        self.create("Node", name, metadata={"labels": labels}, spec=spec, status={"capacity": has, "allocatable": has})

    def add_engine(self, name, kind, **requests):
        """Returns its host, once it has one."""
        container = {"name": "engine", "image": "vllm", "resources": {"requests": requests, "limits": {"nvidia.com/gpu": 1}}}
        self.create("Pod", name, metadata={"namespace": "chat"}, spec={"containers": [container], "nodeSelector": {KIND: kind}})

        def host():
            self.confirm_ends()
            return self.kubectl("get", "pod", name, "-nchat", "-ojsonpath={.spec.nodeName}")

        return until(host)

    def confirm_ends(self):
        """As the hosts' kubelets would."""
        for pod in self.get("pods", "-A"):
            if "deletionTimestamp" in (of := pod["metadata"]):
                self.kubectl("delete", "pod", of["name"], "-n", of["namespace"], "--force", "--ignore-not-found")

    def helm(self, *values, chart=ROOT / "charts/weft"):
        """The README's install, or an upgrade. Only daemons run on the GPU hosts."""
        elsewhere = [f"{role}.nodeSelector.pool=cpu" for role in ("router", "metadata", "injector")]
        sets = [f"--set={value}" for value in (*elsewhere, *values)]
        return self.run("helm", "upgrade", "--install", "weft", chart, "-nweft", "--no-hooks", "--reuse-values", *sets)

    def install(self, *values, **options):
        done = self.helm(*values, **options)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def daemons(self):
        """The host memory of each daemon that has a host."""
        self.confirm_ends()
        specs = [pod["spec"] for pod in self.get("pods", "-nweft", "-lapp.kubernetes.io/component=node")]
        return sorted((spec["nodeName"], size_of(spec)) for spec in specs if "nodeName" in spec)

    def await_daemons(self, **sizes):
        until(lambda: self.daemons() == sorted(sizes.items()))

    def reset(self):
        self.run("helm", "uninstall", "weft", "-nweft", "--no-hooks")
        self.kubectl("delete", "pods,nodes", "--all", "-A", "--force")


def size_of(spec):
    flag = "--set=host_memory="
    return next((word.removeprefix(flag) for word in spec["containers"][0]["args"] if word.startswith(flag)), None)


@pytest.fixture(scope="session")
def control_plane(tmp_path_factory):
    folder = tmp_path_factory.mktemp("kubernetes")
    token = secrets.token_hex()
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": f"https://{ADDRESS}:6443", "insecure-skip-tls-verify": True}}],
        "users": [{"name": "test", "user": {"token": token}}],
    }
    (folder / "config").write_text(json.dumps(config))
    (folder / "tokens").write_text(f"{token},test,test,system:masters")
    subprocess.run(["openssl", "genrsa", "-out", folder / "key"], check=True, capture_output=True)
    cluster = Cluster(folder)
    with contextlib.ExitStack() as stack:

        def start(program, *flags):
            log = stack.enter_context((folder / f"{program}.log").open("w"))
            command = [program, *(f"--{flag}" for flag in flags)]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)).kill)

        etcd = f"http://{ADDRESS}:2379"
        start("etcd", f"listen-client-urls={etcd}", f"advertise-client-urls={etcd}", f"listen-peer-urls=http://{ADDRESS}:2380")
        start(
            "kube-apiserver",
            *(f"etcd-servers={etcd}", f"bind-address={ADDRESS}", f"advertise-address={ADDRESS}", "cert-dir=."),
            *("endpoint-reconciler-type=none", "token-auth-file=tokens", "service-cluster-ip-range=10.96.0.0/16"),
            *("service-account-key-file=key", "service-account-signing-key-file=key", "service-account-issuer=test"),
            # Webhooks are then called at their pods, of which none runs, and not at the address of their Service.
            "enable-aggregator-routing",
            "disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
        )
        until(lambda: cluster.run("kubectl", "get", "--raw=/readyz").stdout == "ok", 300)
        client = ("kubeconfig=config", "leader-elect=false", "secure-port=0")
        start("kube-controller-manager", *client, "controllers=daemonset,garbagecollector,persistentvolume-binder")
        start("kube-scheduler", *client)
        for namespace in ("weft", "chat", "trial"):
            cluster.create("Namespace", namespace)
        yield cluster


@pytest.fixture
def cluster(control_plane):
    yield control_plane
    control_plane.reset()
