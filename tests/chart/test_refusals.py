"""Values that cannot work are refused when the chart is rendered, with advice on what to do instead."""

import http.server
import json
import threading

import pytest
import yaml

from conftest import CHART, helm, refusal

REFUSED = {
    "an even number of members": (["metadata.members=2"], "use 1, 3 or 5"),
    "seven members": (["metadata.members=7"], "use 1, 3 or 5"),
    "nobody's metadata": (["metadata.enabled=false", "tls.mode=existingSecret", "tls.secretName=ca"], "externalMetadata={"),
    "routers alone that know no engine": (["metadata.enabled=false", "node.enabled=false"], "router.kubernetes or router.endpoints"),
    "routers alone that know no caller": (["metadata.enabled=false", "node.enabled=false", "router.kubernetes[0].selector=a=b"], "would refuse all requests"),
    "no node at a time": (["node.maxUnavailable=0"], "maxUnavailable"),
    "two groups": (["externalMetadata={other:7400}"], "Set metadata.enabled=false"),
    "a secret without a name": (["tls.mode=existingSecret"], "weft certs init"),
    "a CA of its own for another's group": (["metadata.enabled=false", "externalMetadata={other:7400}"], "Copy the group's CA Secret"),
    "a route to nowhere": (["router.httpRoute.enabled=true"], "name the Gateway"),
    "fewer at most than at least": (["router.autoscaling.enabled=true", "router.autoscaling.maxReplicas=1"], "is over maxReplicas"),
    "routers that scale to none": (["router.autoscaling.minReplicas=0"], "minReplicas"),
    "KEDA without a Prometheus": (["router.autoscaling.enabled=true", "router.autoscaling.keda.enabled=true"], "URL of the Prometheus"),
    "KEDA without autoscaling": (["router.autoscaling.keda.enabled=true"], "set both"),
    "a picker that nobody may ask": (["router.endpointPicker.enabled=true"], "Name their pods"),
    "a pool without a picker": (["router.endpointPicker.engineLabels.app=vllm"], "needs an endpoint picker"),
    "a setting that the chart makes": (["metadata.settings.data=/x"], "the chart sets it itself"),
    "a disk without a size": (["node.disk.path=/mnt/nvme"], "node.disk.size=2TiB"),
    "a node that ends before it handed over": (["node.settings.drain\\.within=120s"], "the chart sets it itself"),
    "an index that no router has memory for": (["router.indexMemory=6GiB"], "routers would be killed"),
    "a directory above the ceiling": (["metadata.blocksMax=200000000", "metadata.resources.limits.memory=32Gi"], "expected at most 134217600"),
    "a directory that no member has memory for": (["metadata.blocksMax=200000000"], "members would be killed"),
    "a limit in units of weft": (["router.resources.limits.memory=8GiB"], "router.resources.limits.memory is 8GiB"),
    "engines without daemons": (["engines.namespaces={chat}", "node.enabled=false"], "release with the node daemons"),
    "a tag in the name of the image": (["image.repository=host:5000/weft:0.1.0"], "image.tag"),
    "an engine with TLS whose CA nobody knows": (["router.endpoints[0].id=a", "router.endpoints[0].url=https://a"], "router.engineCaSecret"),
    "found engines with TLS whose CA nobody knows": (["router.kubernetes[0].selector=a=b", "router.kubernetes[0].tls=true"], "router.engineCaSecret"),
    "a bucket without a size": (["node.object.url=s3://kv"], "node.object.size=10TiB"),
    "a folder for a bucket": (["node.object.url=file:///kv", "node.object.size=1TiB"], "url"),
    "an unknown value": (["metadata.replicas=3"], "replicas"),
    "an unknown value at the top": (["metdata.members=3"], "metdata"),
    "a share of hosts that Helm cannot see": (["node.hostMemory=50%"], "Give a size"),
    "a size of nothing": (["node.hostMemory=64GB"], "hostMemory"),
    "a request in units of weft": (["metadata.resources.requests.memory=6GB"], "metadata.resources.requests.memory is 6GB"),
    "a level of other loggers": (["log.level=verbose"], "/log/level"),
    "a level of other loggers for a part": (["log.level=info\\,weft_node=verbose"], "/log/level"),
    "an empty section": (["router=null"], "missing property 'router'"),
    "an empty section in another": (["router.service=null"], "missing property 'service'"),
    "two kinds of network": (["node.network.host=true", "node.network.secondary={a}"], "Multus adds no interfaces"),
    "a host network that policies shut out": (["node.network.host=true", "networkPolicy.enabled=true"], "networkPolicy.hosts is empty"),
    "RDMA without a device": (["node.rdma.enabled=true"], "daemons would see no device"),
    "an unknown mode": (["tls.mode=disabled"], "mode"),
    "a model that is nowhere": (["router.models[0].name=m"], "m is not the name of a model on Hugging Face"),
}


@pytest.mark.parametrize(("sets", "expected"), REFUSED.values(), ids=REFUSED)
def test_refused(sets, expected):
    error = refusal(*(arg for value in sets for arg in ("--set", value)))
    assert expected in error, error


class ApiServer(http.server.BaseHTTPRequestHandler):
    """The part of an API server that helm's `lookup` needs: discovery, and the running objects."""

    pods = {"spec": {"containers": [{"args": ["--set=follow_members=true"]}], "volumes": [{"name": "config", "configMap": {}}, {"name": "ca", "secret": {"secretName": "weft-ca"}}]}}
    running = {
        "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {
            "name": "weft-metadata", "namespace": "weft", "labels": {"app.kubernetes.io/managed-by": "Helm"},
            "annotations": {"meta.helm.sh/release-name": "weft", "meta.helm.sh/release-namespace": "weft"},
        },
        "spec": {"replicas": 5, "template": pods, "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "1Ti"}}}}]},
    }
    managed = {"spec": {"containers": [{"args": []}], "volumes": [{"name": "ca", "secret": {"secretName": "managed-ca", "items": []}}]}}
    older = running | {"spec": {"replicas": 3, "template": {"spec": pods["spec"] | {"containers": [{"args": ["metadata"]}]}},
                                "volumeClaimTemplates": running["spec"]["volumeClaimTemplates"]}}
    daemons = {
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {
            "name": "first-weft-node", "namespace": "other",
            "labels": {"app.kubernetes.io/part-of": "weft", "app.kubernetes.io/instance": "first"},
        },
        "spec": {"template": {"spec": {
            "nodeSelector": {"nvidia.com/gpu.present": "true"},
            "volumes": [{"name": "socket", "hostPath": {"path": "/run/weft"}}, {"name": "state", "hostPath": {"path": "/var/lib/weft"}}],
        }}},
    }
    without_volumes = running | {"spec": {"replicas": 1, "template": managed}}
    single = running | {"spec": running["spec"] | {"replicas": 1}}
    removing = running["metadata"]["annotations"] | {"weft/removes-members-on-rollback": "true"}
    current = single | {"metadata": running["metadata"] | {"annotations": removing}}
    connection = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": running["metadata"] | {"name": "weft-connection"}, "data": {"cluster": "weft"}}
    kinds = {
        "v1": "ServiceAccount ConfigMap Secret Service Pod ResourceQuota Node", "apps/v1": "StatefulSet DaemonSet Deployment", "batch/v1": "Job",
        "networking.k8s.io/v1": "NetworkPolicy", "policy/v1": "PodDisruptionBudget",
        "rbac.authorization.k8s.io/v1": "Role RoleBinding",
    }
    answers = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": [
            {"name": version.split("/")[0], "versions": [{"groupVersion": version, "version": "v1"}]}
            for version in kinds if "/" in version]},
        **{("/apis/" if "/" in version else "/api/") + version: {
            "kind": "APIResourceList", "groupVersion": version, "resources": [
                {"name": kind.lower().replace("policy", "policie") + "s", "singularName": kind.lower(),
                 "namespaced": kind != "Node", "kind": kind, "verbs": ["get"]} for kind in names.split()]}
           for version, names in kinds.items()},
        "/api/v1/namespaces/weft/configmaps/weft-connection": connection,
        "/api/v1/namespaces/weft/secrets/copied-ca": {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "copied-ca", "namespace": "weft"}},
        "/api/v1/namespaces/weft/configmaps/kube-root-ca.crt": connection | {"metadata": {"name": "kube-root-ca.crt"}},
        "/api/v1/nodes": {"apiVersion": "v1", "kind": "NodeList", "items": [
            {"metadata": {"name": memory, "labels": labels}, "status": {"capacity": {"memory": memory}}} for memory, labels in
            (("2Ti", {"nvidia.com/gpu.present": "true"}), ("1056300000Ki", {"nvidia.com/gpu.present": "true"}), ("8Gi", {}))]},
        "/apis/apps/v1/daemonsets": {"apiVersion": "apps/v1", "kind": "DaemonSetList", "items": [daemons]},
        "/apis/apps/v1/namespaces/weft/statefulsets/weft-metadata": running,
        "/apis/apps/v1/namespaces/weft/statefulsets/weft-old-metadata": older,
        "/apis/apps/v1/namespaces/weft/statefulsets/weft-tried-metadata": without_volumes,
        "/apis/apps/v1/namespaces/weft/statefulsets/weft-single-metadata": single,
        "/apis/apps/v1/namespaces/weft/statefulsets/weft-current-metadata": current,
    }

    def do_GET(self):
        answer = self.answers.get(self.path.split("?")[0])
        self.send_response(200 if answer else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(answer or {"kind": "Status", "code": 404}).encode())

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def kubeconfig(tmp_path_factory):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), ApiServer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cluster = {"server": f"http://127.0.0.1:{server.server_port}"}
    file = tmp_path_factory.mktemp("kube") / "config"
    file.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "users": [{"name": "test", "user": {}}],
    }))
    yield str(file)
    server.shutdown()


def upgrade(kubeconfig, *sets):
    args = [arg for value in sets for arg in ("--set", value)]
    return helm("template", "weft", str(CHART), "--namespace", "weft", "--is-upgrade", "--dry-run=server", "--kubeconfig", kubeconfig,
                "--disable-openapi-validation", *args, check=False)


def test_an_upgrade_that_fits_the_running_release_is_rendered(kubeconfig):
    # Kubernetes stores the amount, and not how it was written.
    for size in ("1Ti", "1024Gi", "1099511627776"):
        done = upgrade(kubeconfig, "metadata.members=5", f"metadata.persistence.size={size}")
        assert done.returncode == 0, done.stderr


def test_a_share_of_memory_is_that_of_the_smallest_gpu_host(kubeconfig):
    done = upgrade(kubeconfig, "metadata.members=5", "metadata.persistence.size=1Ti", "node.hostMemory=50%", "node.overhead=1GiB")
    assert 'host_memory = "503GiB"' in done.stdout, done.stderr
    assert f"memory: {504 * 1024}Mi" in done.stdout


def test_an_upgrade_removes_members_before_their_pods_stop(kubeconfig):
    for members, removes in ((3, True), (5, False)):
        done = upgrade(kubeconfig, f"metadata.members={members}", "metadata.persistence.size=1Ti")
        assert done.returncode == 0, done.stderr
        jobs = [found for found in yaml.safe_load_all(done.stdout) if found and found["metadata"]["name"] == "weft-metadata-removal"]
        assert len(jobs) == removes
        assert not removes or "--above=3" in jobs[0]["spec"]["template"]["spec"]["containers"][0]["args"]


@pytest.mark.parametrize(("running", "members", "refused"), [("single", 3, True), ("single", 1, False), ("current", 3, False)])
def test_members_are_added_only_if_a_rollback_would_leave_a_majority(kubeconfig, running, members, refused):
    done = upgrade(kubeconfig, f"fullnameOverride=weft-{running}", "tls.secretName=weft-ca", "metadata.persistence.size=1Ti",
                   f"metadata.members={members}")
    assert (done.returncode != 0, "upgrade with metadata.members=1 first" in done.stderr) == (refused, refused), done.stderr


@pytest.mark.parametrize(("sets", "expected"), [
    ([], "the release first in namespace other already use /run/weft"),
    (["node.socketDir=/run/second"], "already use /var/lib/weft"),
    (["node.socketDir=/run/second", "node.stateDir=/var/lib/second"], None),
    (["node.nodeSelector.pool=b"], None),
    (["node.checkHosts=false"], None),
])
def test_an_install_does_not_take_the_folders_of_another_release(kubeconfig, sets, expected):
    args = [arg for value in ["tls.secretName=copied-ca", *sets] for arg in ("--set", value)]
    done = helm("install", "second", str(CHART), "--namespace", "second", "--dry-run=server", "--kubeconfig", kubeconfig,
                "--disable-openapi-validation", *args, check=False)
    assert (done.returncode == 0) == (expected is None), done.stderr
    assert (expected or "") in done.stderr


@pytest.mark.parametrize(("sets", "expected"), [
    (["metadata.members=5", "metadata.persistence.size=1Ti", "fullnameOverride=weft-old"], "upgrade with metadata.members=3 first"),
    (["metadata.members=5", "metadata.persistence.size=1Ti", "tls.mode=existingSecret", "tls.secretName=forgotten"], "namespace weft has no such Secret"),
    (["metadata.members=5", "cluster=prod"], "goes from \"weft\" to \"prod\""),
    (["metadata.members=5", "metadata.persistence.size=1T"], "kubectl patch pvc data-weft-metadata-1"),
    (["metadata.members=5", "metadata.persistence.enabled=false"], "the group would lose its log"),
    (["metadata.members=5", "metadata.persistence.size=1Ti", "metadata.persistence.storageClassName=fast"], "goes from \"\" to \"fast\""),
    (["fullnameOverride=weft-tried", "metadata.members=1", "tls.mode=certManager", "tls.secretName=managed-ca"], "helm uninstall weft"),
    (["fullnameOverride=weft-tried", "metadata.members=1", "tls.mode=certManager"], "tls.mode=certManager,tls.secretName=managed-ca"),
    (["metadata.members=5", "metadata.persistence.size=1Ti", "tls.mode=certManager"], "tls.mode=existingSecret,tls.secretName=weft-ca"),
    (["metadata.members=5", "metadata.persistence.size=1Ti", "tls.secretName=other-ca"], "tls.mode=existingSecret,tls.secretName=weft-ca"),
    (["metadata.enabled=false", "externalMetadata={other:7400}", "tls.mode=existingSecret", "tls.secretName=copied-ca"], "without the Secret copied-ca-node"),
])
def test_an_upgrade_that_kubernetes_or_the_group_would_refuse_is_refused(kubeconfig, sets, expected):
    done = upgrade(kubeconfig, *sets)
    assert done.returncode != 0 and expected in done.stderr, done.stderr
