"""Checks the rendered objects in every layout."""

import json
import os
import re
import subprocess
import sys
import tomllib

import pytest
import yaml

from conftest import CHART, LAYOUTS, ROOT, Objects, helm, template

# Kinds whose schemas are not part of any Kubernetes release.
CUSTOM = {"Certificate", "Issuer", "PodMonitor", "PrometheusRule", "HTTPRoute", "InferencePool", "ScaledObject"}


@pytest.mark.parametrize("values", LAYOUTS.values(), ids=LAYOUTS)
def test_lint(values):
    helm("lint", "--strict", str(CHART), *values)


@pytest.mark.parametrize("version", ["1.30", "1.34", "1.37"])
def test_kubernetes_knows_every_field(layout, version, tmp_path):
    known = [found for found in layout.values() if found["kind"] not in CUSTOM]
    file = tmp_path / "objects.yaml"
    file.write_text(yaml.safe_dump_all(known))
    validate = [sys.executable, "-c", "from kubernetes_validate.__main__ import main; main()"]
    done = subprocess.run([*validate, "--strict", "-k", version, str(file)], capture_output=True, text=True)
    output = done.stdout + done.stderr
    assert done.returncode == 0 and output.count("passed") == len(known), output


def test_generated_files_are_up_to_date():
    subprocess.run([sys.executable, str(ROOT / "tests/chart/generate.py"), "--check"], check=True)


def test_pods_have_minimal_privileges(layout):
    for name, spec in layout.pods():
        assert spec["securityContext"]["runAsNonRoot"] and spec["securityContext"]["runAsUser"] == 65532, name
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        assert not {"hostNetwork", "hostPID", "hostIPC"} & set(spec), name
        assert spec["automountServiceAccountToken"] is spec["serviceAccountName"].endswith(("-ca", "-test", "-injector")), name
        for container in spec["containers"] + spec.get("initContainers", []):
            security = container["securityContext"]
            assert security["allowPrivilegeEscalation"] is False and security["readOnlyRootFilesystem"], name
            assert security["capabilities"]["drop"] == ["ALL"] and "privileged" not in security, name
            assert container["resources"]["limits"]["memory"], name
            if container["name"] == "prepare":
                assert security["runAsUser"] == 0 and security["capabilities"]["add"] == ["CHOWN", "FOWNER"]
            else:
                assert "runAsUser" not in security and "add" not in security["capabilities"], name


OPENSHIFT = "--api-versions=security.openshift.io/v1"


@pytest.mark.parametrize(("args", "label", "privileged"), [
    ([], None, False),
    ([OPENSHIFT], {"type": "spc_t"}, False),
    ([OPENSHIFT, "--set=node.seLinuxOptions.type=weft_t"], {"type": "weft_t"}, False),
    ([OPENSHIFT, "--set=node.privileged=true"], None, True),
])
def test_only_containers_with_folders_of_the_host_get_access_to_them(args, label, privileged):
    for name, spec in Objects(template(*args)).pods():
        of_host = {volume["name"] for volume in spec.get("volumes", []) if "hostPath" in volume}
        for container in spec["containers"] + spec.get("initContainers", []):
            security = container["securityContext"]
            mounts = any(mount["name"] in of_host for mount in container.get("volumeMounts", []))
            found = security.get("seLinuxOptions"), security.get("privileged", False)
            assert found == ((label, privileged) if mounts else (None, False)), name
            # Kubernetes refuses a privileged container that may not escalate its privileges.
            assert ("allowPrivilegeEscalation" in security) != found[1], name


@pytest.mark.parametrize("members", [1, 3, 5])
def test_every_revision_removes_further_members_before_a_rollback_to_it(members):
    job = Objects(template(f"--set=metadata.members={members}"))["Job/weft-metadata-rollback"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback"
    addresses = ",".join(f"weft-metadata-{member}.weft.svc:7400" for member in range(1, 6))
    args = job["spec"]["template"]["spec"]["containers"][0]["args"]
    assert args[:5] == ["metadata", "remove", f"--above={members}", "--down-after=30s", f"--metadata={addresses}"]


def test_settings_of_weft_do_not_come_from_service_variables(layout):
    for name, spec in layout.pods():
        assert spec["enableServiceLinks"] is False, name


def test_only_the_container_that_issues_mounts_the_ca_key(layout):
    for name, spec in layout.pods():
        for container in spec["containers"]:
            assert "ca" not in {mount["name"] for mount in container.get("volumeMounts", [])}, name
        issuing = {c["name"]: c for c in spec.get("initContainers", []) if "certificates" in c["name"]}
        assert bool(issuing) == ("identity" in {volume["name"] for volume in spec.get("volumes", [])}), name
        for container in issuing.values():
            assert {mount["mountPath"] for mount in container["volumeMounts"]} == {"/ca", "/identity"}


def test_no_pod_beside_those_of_metadata_names_the_secret_of_the_clusters_ca(layout):
    """Root on a host can read every Secret that the pods there name."""
    for name, spec in layout.pods():
        volumes = {volume["name"]: volume for volume in spec.get("volumes", [])}
        ending = {"DaemonSet": "-node", "Deployment": "-router"}.get(name.split("/")[0])
        if ending and "ca" in volumes:
            secret = volumes["ca"]["secret"]["secretName"]
            assert secret.endswith(ending) and f'"{secret.removesuffix(ending)}"' not in json.dumps(spec), name


def test_certificates_are_renewed_while_a_pod_runs(layout):
    for name, spec in layout.pods():
        issuing = [c for c in spec.get("initContainers", []) if "certificates" in c["name"]]
        if name.startswith(("Pod/", "Job/")) or not issuing:
            continue
        issue, renew = issuing
        assert "restartPolicy" not in issue and renew["restartPolicy"] == "Always", name
        assert [arg for arg in renew["args"] if not arg.startswith("--every=")] == issue["args"], name
        identity = next(arg for arg in spec["containers"][0]["args"] if "identity.cert=" in arg)
        role, who = next(arg for arg in issue["args"] if "/" in arg and not arg.startswith("--")).split("/")
        assert identity.endswith(f"/identity/{role}-{who}.pem"), name


def test_only_nodes_mount_host_folders(layout):
    for name, spec in layout.pods():
        host = {volume["hostPath"]["path"] for volume in spec.get("volumes", []) if "hostPath" in volume}
        if not name.startswith("DaemonSet/"):
            assert host == set(), name
            continue
        config = tomllib.loads(layout["ConfigMap/" + name.split("/")[1]]["data"]["weft.toml"])
        assert host == {"/run/weft", "/var/lib/weft"} | ({"/mnt/nvme/weft"} if "disk" in config else set()), name
        prepare, daemon = spec["initContainers"][0], spec["containers"][0]
        owned = {mount["mountPath"] for mount in prepare["volumeMounts"]}
        assert owned == {arg for arg in prepare["args"] if arg.startswith("/")}
        assert owned <= {mount["mountPath"] for mount in daemon["volumeMounts"]}


def test_the_master_key_is_mounted_where_the_daemon_reads_it_and_nowhere_else(layout):
    for name, spec in layout.pods():
        config = tomllib.loads(layout.get("ConfigMap/" + name.split("/")[1], {}).get("data", {}).get("weft.toml", ""))
        key = config.get("at_rest", {}).get("key_file")
        mounts = [mount for c in spec["containers"] + spec.get("initContainers", []) for mount in c.get("volumeMounts", []) if mount["name"] == "at-rest"]
        assert [mount["mountPath"] + "/master.key" for mount in mounts] == ([key] if key else []), name
        # The daemon refuses a key that others may read.
        volumes = [volume["secret"] for volume in spec.get("volumes", []) if volume["name"] == "at-rest"]
        assert volumes == ([{"secretName": "master", "defaultMode": 0o440}] if key else []), name


def test_liveness_only_depends_on_the_process(layout):
    for name, spec in layout.pods():
        for container in spec["containers"]:
            if "livenessProbe" in container:
                assert container["livenessProbe"]["httpGet"]["path"] == "/live", name
                # A router without engines still answers, and an install does not have to wait for engines.
                ready = "/started" if name.endswith("-router") else "/ready"
                assert container["readinessProbe"]["httpGet"]["path"] == ready, name


def test_every_selector_matches_a_pod(layout):
    pods = [found["spec"]["template"]["metadata"]["labels"] for found in layout.values() if "template" in found.get("spec", {})]
    for name, found in layout.items():
        spec = found.get("spec", {})
        selector = {"Service": lambda: spec["selector"], "PodDisruptionBudget": lambda: spec["selector"]["matchLabels"],
                    "NetworkPolicy": lambda: spec["podSelector"]["matchLabels"]}.get(found["kind"])
        # Engines do not belong to this release.
        if selector and not name.endswith(("-engines", "-injected")):
            wanted = {key: value for key, value in selector().items() if not key.startswith("statefulset.")}
            assert [labels for labels in pods if wanted.items() <= labels.items()], name


def test_configuration_files_are_toml_and_members_are_services(layout):
    for name, found in layout.items():
        if text := found.get("data", {}).get("weft.toml"):
            config = tomllib.loads(text)
            members = config["members"].values() if name.endswith("-metadata") else config.get("metadata", [])
            assert name.endswith("-router") == ("routers" in config), name
            for address in [*members, *config.get("routers", [])]:
                service = address.split(".")[0]
                owned = f"Service/{service}" in layout
                assert owned or address == "weft-metadata-%s.weft.svc:7400" % service[-1], address


def test_routers_alone_have_no_group_and_no_certificates():
    objects = Objects(template(*LAYOUTS["routers-only"]))
    assert {name.split("/")[0] for name in objects}.isdisjoint({"StatefulSet", "DaemonSet", "Job", "Secret"})
    config = tomllib.loads(objects["ConfigMap/weft-router"]["data"]["weft.toml"])
    assert {"metadata", "identity"}.isdisjoint(config)
    # Routers call each other on their admin ports, no matter which other clients the policy allows there.
    assert config["routers"] == ["weft-routers.weft.svc:7421"]
    ingress = objects["NetworkPolicy/weft-router"]["spec"]["ingress"]
    admin = next(rule for rule in ingress if {"port": 7421, "protocol": "TCP"} in rule["ports"])
    assert {"podSelector": objects["Deployment/weft-router"]["spec"]["selector"]} in admin["from"]
    assert "identity" not in json.dumps(objects["Deployment/weft-router"])
    # Alerts for absent components would fire forever.
    groups = [group["name"] for group in objects["PrometheusRule/weft"]["spec"]["groups"]]
    assert groups == ["weft-router", "weft-fabric"]


def test_members_listen_where_their_services_point(default):
    config = tomllib.loads(default["ConfigMap/weft-metadata"]["data"]["weft.toml"])
    assert config["members"] == {str(n): f"weft-metadata-{n}.weft.svc:7400" for n in (1, 2, 3)}
    pod = default["StatefulSet/weft-metadata"]["spec"]
    assert pod["ordinals"] == {"start": 1} and pod["replicas"] == 3
    for number in (1, 2, 3):
        service = default[f"Service/weft-metadata-{number}"]["spec"]
        assert service["selector"]["statefulset.kubernetes.io/pod-name"] == f"weft-metadata-{number}"
        assert service["publishNotReadyAddresses"] is True


def test_members_with_a_required_spread_need_separate_hosts():
    by_host = lambda objects: objects["StatefulSet/weft-metadata"]["spec"]["template"]["spec"]["topologySpreadConstraints"][0]
    # Without minDomains, three members on two hosts only have a skew of one.
    apart = by_host(Objects(template("--set", "metadata.spread=required", "--set", "metadata.members=5")))
    assert (apart["whenUnsatisfiable"], apart["maxSkew"], apart["minDomains"]) == ("DoNotSchedule", 1, 5)
    # Kubernetes refuses minDomains with ScheduleAnyway.
    assert "minDomains" not in by_host(Objects(template("--set", "metadata.spread=preferred")))


def test_the_memory_of_a_node_is_its_host_memory_and_an_overhead():
    values = ["--set", "node.hostMemory=64GiB", "--set", "node.overhead=512MiB"]
    node = lambda *more: Objects(template(*values, *more))["DaemonSet/weft-node"]["spec"]["template"]["spec"]
    resources = node()["containers"][0]["resources"]
    assert resources["requests"]["memory"] == resources["limits"]["memory"] == f"{64 * 1024 + 512}Mi"
    resources = node("--set", "node.hugePages=true")["containers"][0]["resources"]
    assert resources["limits"] == {"memory": "512Mi", "hugepages-2Mi": f"{64 * 1024}Mi"}


def test_each_drive_is_mounted_and_the_node_gets_memory_for_their_index():
    for paths in ("{/mnt/a,/mnt/b}", "/mnt/a\\, /mnt/b"):
        objects = Objects(template("--set", f"node.disk.path={paths}", "--set", "node.disk.size=28TiB"))
        pod = objects["DaemonSet/weft-node"]["spec"]["template"]["spec"]
        hosts = {volume["name"]: volume.get("hostPath", {}).get("path") for volume in pod["volumes"]}
        mounted = {mount["mountPath"]: hosts[mount["name"]] for mount in pod["containers"][0]["volumeMounts"]}
        config = tomllib.loads(objects["ConfigMap/weft-node"]["data"]["weft.toml"])
        assert [mounted[path] for path in config["disk"]["path"]] == ["/mnt/a", "/mnt/b"]
        assert pod["containers"][0]["resources"]["limits"]["memory"] == f"{32 * 1024 + 2045 + 2 * 64 + 28 * 320}Mi"


def test_a_rollout_of_nodes_takes_as_many_at_a_time_as_it_may(default, everything):
    at_a_time = lambda node: node["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"]
    assert at_a_time(default["DaemonSet/weft-node"]) == "10%"
    assert at_a_time(everything["DaemonSet/fabric-node"]) == "10%"


def test_service_accounts_have_the_annotations_of_the_values(everything):
    assert everything["ServiceAccount/fabric"]["metadata"]["annotations"] == {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/kv"}


def test_pods_of_system_classes_have_a_quota_that_admits_them(layout):
    classes = {spec["priorityClassName"] for _, spec in layout.pods() if spec.get("priorityClassName", "").startswith("system-")}
    quotas = [found["spec"] for found in layout.values() if found["kind"] == "ResourceQuota"]
    scopes = [{**scope, "values": set(scope["values"])} for quota in quotas for scope in quota["scopeSelector"]["matchExpressions"]]
    assert scopes == ([{"scopeName": "PriorityClass", "operator": "In", "values": classes}] if classes else [])
    # A quota without a limit for pods admits none.
    assert all("pods" in quota["hard"] for quota in quotas)


def test_a_quota_for_system_classes_can_be_left_out():
    critical = ["--set", "node.priorityClassName=system-node-critical"]
    assert "ResourceQuota/weft-priority" in Objects(template(*critical))
    assert "ResourceQuota/weft-priority" not in Objects(template(*critical, "--set", "priorityQuota=false"))


def test_external_clients_are_allowed_unless_clients_are_configured(everything):
    rule = lambda policy: next(rule for rule in policy["spec"]["ingress"] if {"port": 8080, "protocol": "TCP"} in rule["ports"])
    # Clients from outside are no pods, so no selector matches them.
    outside = Objects(template("--set", "router.service.type=LoadBalancer"))
    assert "from" not in rule(outside["NetworkPolicy/weft-router"])
    assert rule(everything["NetworkPolicy/fabric-router"])["from"] == [{"podSelector": {"matchLabels": {"app": "gateway"}}}]


def test_operators_commands_reach_routers_although_only_monitoring_is_allowed(everything):
    ingress = everything["NetworkPolicy/fabric-router"]["spec"]["ingress"]
    admin = next(rule for rule in ingress if {"port": 7421, "protocol": "TCP"} in rule["ports"])
    assert {"podSelector": everything["StatefulSet/fabric-metadata"]["spec"]["selector"]} in admin["from"]


def test_the_connection_has_the_settings_that_connectors_read(default):
    for_vllm = lambda objects: json.loads(objects["ConfigMap/weft-connection"]["data"]["vllm-kv-transfer-config"])
    connection = for_vllm(default)
    connector = (ROOT / "connectors/weft_kv/vllm/__init__.py").read_text()
    settings = (ROOT / "connectors/weft_kv/settings.py").read_text()
    for key in ("kv_connector", "kv_role"):
        assert f'"{key}": "{connection[key]}"' in connector, key
    # Engines' images may have the wheel of an earlier release, which needs both.
    assert (connection["kv_connector_module_path"], connection["kv_load_failure_policy"]) == ("weft_kv.vllm", "recompute")
    for key in connection["kv_connector_extra_config"]:
        assert f"    {key}: " in settings, key
    # Callers have API keys, so they are tenants with a salt each.
    assert connection["kv_connector_extra_config"] == {"socket": "/run/weft/node.sock", "require_salt": True}
    keyless = Objects(template("--set", "router.keyless=true"))
    assert for_vllm(keyless)["kv_connector_extra_config"] == {"socket": "/run/weft/node.sock"}
    # The same is true for the routers of a separate release.
    assert for_vllm(Objects(template(*LAYOUTS["nodes-only"])))["kv_connector_extra_config"]["require_salt"]
    connection = json.loads(default["ConfigMap/weft-connection"]["data"]["sglang-hicache-storage-backend-extra-config"])
    assert connection.pop("weft") == {"socket": "/run/weft/node.sock"}
    written = (ROOT / "connectors/weft_kv/sglang/__init__.py").read_text()
    assert all(f"{json.dumps(key)}: {json.dumps(value)}" in written for key, value in connection.items()), connection


def test_the_engine_of_the_manual_finds_its_node_daemon(default):
    blocks = re.findall(r"^```yaml\n(.*?)^```", (CHART / "../../docs/pods.md").read_text(), re.M | re.S)
    pod = next(found for found in map(yaml.safe_load, blocks) if found.get("kind") == "Deployment")["spec"]["template"]["spec"]
    engine = pod["containers"][0]
    source = next(variable["valueFrom"]["configMapKeyRef"] for variable in engine["env"] if variable["name"] == "KV_TRANSFER_CONFIG")
    settings = json.loads(default[f"ConfigMap/{source['name']}"]["data"][source["key"]])["kv_connector_extra_config"]
    assert settings["socket"] == engine["volumeMounts"][0]["mountPath"] + "/node.sock"
    folders = {volume["hostPath"]["path"] for volume in default["DaemonSet/weft-node"]["spec"]["template"]["spec"]["volumes"] if "hostPath" in volume}
    assert pod["volumes"][0]["hostPath"]["path"] in folders


def test_autoscaling_owns_the_number_of_routers():
    objects = Objects(template("--set", "router.autoscaling.enabled=true"))
    assert "replicas" not in objects["Deployment/weft-router"]["spec"]
    assert "HorizontalPodAutoscaler/weft-router" in objects


def test_one_time_pods_run_on_the_hosts_of_members(tmp_path):
    values = tmp_path / "values.yaml"
    host = {"nodeSelector": {"kubernetes.io/arch": "amd64"}, "tolerations": [{"key": "gpu", "operator": "Exists"}]}
    apart = {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}
    near = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}
    values.write_text(yaml.safe_dump({"metadata": host | {"affinity": apart | near, "priorityClassName": "system-cluster-critical"}}))
    pods = dict(Objects(template("-f", str(values))).pods())
    for name in ("Job/weft-ca", "Pod/weft-test"):
        assert {key: pods[name][key] for key in host} == host, name
        # All hosts may already have a member, and the quota for a priority class is created after the Job.
        assert pods[name]["affinity"] == near and "priorityClassName" not in pods[name], name


def test_large_numbers_stay_integers(tmp_path):
    # Helm passes YAML's numbers to templates as floats: 1.00066e+09.
    values = tmp_path / "values.yaml"
    values.write_text(yaml.safe_dump({"metadata": {"blocksMax": 48_000_000}, "node": {"allowUids": [1_000_660_000]}}))
    objects = Objects(template("-f", str(values)))
    assert tomllib.loads(objects["ConfigMap/weft-metadata"]["data"]["weft.toml"])["blocks_max"] == 48_000_000
    assert tomllib.loads(objects["ConfigMap/weft-node"]["data"]["weft.toml"])["allow_uids"] == [1_000_660_000]


def test_releases_of_one_name_find_engines_in_one_namespace():
    args = ["--set", "router.kubernetes[0].selector=a=b", "--set", "router.kubernetes[0].namespace=engines"]
    names = [{name for name, found in Objects(template(*args, namespace=namespace)).items() if found["metadata"].get("namespace") == "engines"}
             for namespace in ("staging", "production")]
    # Helm refuses to install objects that belong to another release.
    assert len(names[0]) == len(names[1]) == 2 and names[0].isdisjoint(names[1])


def test_two_wefts_in_one_release_do_not_conflict(tmp_path):
    chart = {"apiVersion": "v2", "name": "platform", "version": "1.0.0"}
    aliases = [{"name": "weft", "version": ">=0.0.0-0", "alias": alias} for alias in ("chat", "code")]
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(chart | {"dependencies": aliases}))
    # A version with a `+`, as builds have, is not valid as a label or a tag.
    helm("package", str(CHART), "--version=0.1.0+ci.7", "--app-version=0.1.0+ci.7", f"--destination={tmp_path}/charts")
    monitored = [arg for alias in ("chat", "code") for arg in ("--set", f"{alias}.monitoring.podMonitor.enabled=true")]
    objects = Objects(template(*monitored, chart=tmp_path))
    pods = [found["spec"]["template"] for found in objects.values() if found["kind"] in ("StatefulSet", "DaemonSet", "Deployment")]
    assert len(pods) == 6
    for name, found in objects.items():
        assert all(re.fullmatch(r"[\w.-]{1,63}", label) for label in found["metadata"]["labels"].values()), name
        if found["kind"] in ("StatefulSet", "DaemonSet", "Deployment", "PodMonitor"):
            wanted = found["spec"]["selector"]["matchLabels"].items()
            assert len([pod for pod in pods if wanted <= pod["metadata"]["labels"].items()]) == (3 if found["kind"] == "PodMonitor" else 1), name
    assert {container["image"] for pod in pods for container in pod["spec"]["containers"]} == {"weft:0.1.0_ci.7"}


def test_long_names_with_a_common_beginning_stay_distinct():
    begin = "inference-platform-of-the-team-in-europe"
    names = [{name for name in Objects(template(release=begin + end))} for end in ("-a", "-b")]
    assert names[0].isdisjoint(names[1])
    assert max(len(name.split("/")[1]) for name in names[0] | names[1]) <= 63


def test_labels_of_hosts_replace_the_default(default):
    selector = lambda objects: objects["DaemonSet/weft-node"]["spec"]["template"]["spec"].get("nodeSelector")
    assert selector(default) is None
    assert selector(Objects(template("--set", "node.nodeSelector.gpu=amd"))) == {"gpu": "amd"}
    assert selector(Objects(template("--set", "node.nodeSelector=null"))) is None


def test_karpenter_keeps_room_for_a_daemon_only_in_pools_with_a_label_of_gpus(default):
    """By `isDaemonPodCompatible` of Karpenter 1.13, a term holds if each of its labels is the NodePool's, or one that the provider knows."""
    known = {"karpenter.k8s.aws/instance-gpu-manufacturer", "eks.amazonaws.com/instance-gpu-manufacturer"}
    affinity = default["DaemonSet/weft-node"]["spec"]["template"]["spec"]["affinity"]["nodeAffinity"]
    terms = [{one["key"] for one in term["matchExpressions"]} for term in affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]]
    assert not any(term <= known for term in terms)
    assert any(term <= known | {"nvidia.com/gpu.present"} for term in terms)
    assert all(any(term <= {label, "kubernetes.io/hostname"} for term in terms) for label in known), "real hosts get a daemon"


def test_pods_with_the_clusters_ca_avoid_the_hosts_of_node_daemons():
    def avoided(*args):
        pods = dict(Objects(template(*args)).pods())
        affinities = [pods[name].get("affinity") for name in ("StatefulSet/weft-metadata", "Job/weft-ca", "Pod/weft-test")]
        assert affinities[0] == affinities[1] == affinities[2]
        preferred = affinities[0]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] if affinities[0] else []
        return [expression for term in preferred for expression in term["preference"]["matchExpressions"]]

    assert {"key": "nvidia.com/gpu.present", "operator": "NotIn", "values": ["true"]} in avoided()
    assert avoided("--set", "node.nodeSelector.gpu=amd") == [{"key": "gpu", "operator": "NotIn", "values": ["amd"]}]
    assert avoided("--set", "node.nodeSelector=null") == []


def test_one_time_pods_have_no_istio_sidecar(default):
    for pod in (default["Job/weft-ca"]["spec"]["template"], default["Pod/weft-test"]):
        assert pod["metadata"]["labels"]["sidecar.istio.io/inject"] == "false"


def test_argo_cd_does_not_adopt_the_ca_secret(default):
    args = default["Job/weft-ca"]["spec"]["template"]["spec"]["containers"][0]["args"]
    assert [arg for arg in args if arg.startswith("--label=")] == ["--label=app.kubernetes.io/part-of=weft"]


def test_a_route_has_the_defaults_that_the_api_would_add():
    route = ["--set", "router.httpRoute.enabled=true", "--set", "router.httpRoute.parentRefs[0].name=inference"]
    spec = Objects(template(*route))["HTTPRoute/weft-router"]["spec"]
    assert spec["parentRefs"] == [{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "inference"}]
    rule = spec["rules"][0]
    assert rule["backendRefs"] == [{"group": "", "kind": "Service", "name": "weft-router", "port": 8080, "weight": 1}]
    assert rule["matches"] == [{"path": {"type": "PathPrefix", "value": "/"}}]


def test_keda_scales_routers_by_requests_in_flight():
    values = ["router.autoscaling.enabled=true", "router.autoscaling.keda.enabled=true", "router.autoscaling.keda.prometheus=http://p:9090"]
    objects = Objects(template(*(arg for value in values for arg in ("--set", value))))
    assert "HorizontalPodAutoscaler/weft-router" not in objects and "replicas" not in objects["Deployment/weft-router"]["spec"]
    # During an upgrade, the previous autoscaler still exists, and KEDA would refuse this object beside it.
    assert objects["ScaledObject/weft-router"]["metadata"]["annotations"] == {"validations.keda.sh/hpa-ownership": "false"}
    query = objects["ScaledObject/weft-router"]["spec"]["triggers"][1]["metadata"]["query"]
    metric = re.search(r"weft_\w+", query)[0]
    assert f"| `{metric}` | gauge |" in (ROOT / "docs/metrics.md").read_text()


def test_files_of_tls_are_mounted_where_the_router_reads_them(everything):
    config = tomllib.loads(everything["ConfigMap/fabric-router"]["data"]["weft.toml"])
    files = [*config["tls"].values(), *config["engine_tls"].values(), config["ext_proc"]["client_ca"]]
    router = everything["Deployment/fabric-router"]["spec"]["template"]["spec"]["containers"][0]
    mounts = [mount["mountPath"] for mount in router["volumeMounts"]]
    assert len(files) == 4 and all(any(file.startswith(f"{mount}/") for mount in mounts) for file in files)
    assert everything["ConfigMap/fabric-connection"]["data"]["router-url"].startswith("https://")


def test_a_routers_state_outlives_its_container_but_is_on_no_disk(default):
    folder = tomllib.loads(default["ConfigMap/weft-router"]["data"]["weft.toml"])["state_dir"]
    spec = default["Deployment/weft-router"]["spec"]["template"]["spec"]
    mount = next(mount for mount in spec["containers"][0]["volumeMounts"] if mount["mountPath"] == folder)
    volume = next(volume for volume in spec["volumes"] if volume["name"] == mount["name"])
    assert "readOnly" not in mount and volume["emptyDir"]["medium"] == "Memory"


def test_tokenizers_come_from_volumes_or_from_hugging_face(everything):
    models = tomllib.loads(everything["ConfigMap/fabric-router"]["data"]["weft.toml"])["models"]
    assert [model.get("folder") for model in models] == ["/models/0/llama/8b", "/models/1", None]
    spec = everything["Deployment/fabric-router"]["spec"]["template"]["spec"]
    router = spec["containers"][0]
    mounts = {mount["mountPath"]: mount for mount in router["volumeMounts"]}
    assert {path for path in mounts if path.startswith("/models/")} == {"/models/0", "/models/1"}
    cache = mounts[next(variable["value"] for variable in router["env"] if variable["name"] == "HF_HOME")]
    assert "readOnly" not in cache and {"name": cache["name"], "emptyDir": {}} in spec["volumes"]
    assert router["envFrom"] == [{"secretRef": {"name": "huggingface"}}]


def test_gateways_find_the_endpoint_picker(everything):
    pool = everything["InferencePool/fabric"]["spec"]
    service = everything[f"Service/{pool['endpointPickerRef']['name']}"]["spec"]["ports"][0]
    assert service["port"] == pool["endpointPickerRef"]["port"]["number"]
    engines = everything["Service/fabric-engines"]["spec"]
    assert engines["selector"] == pool["selector"]["matchLabels"]
    assert [port["targetPort"] for port in engines["ports"]] == [port["number"] for port in pool["targetPorts"]]
    router = everything["Deployment/fabric-router"]["spec"]["template"]["spec"]["containers"][0]
    port = next(port["containerPort"] for port in router["ports"] if port["name"] == service["targetPort"])
    config = tomllib.loads(everything["ConfigMap/fabric-router"]["data"]["weft.toml"])
    assert config["ext_proc"]["listen"] == f"[::]:{port}"
    route = everything["HTTPRoute/fabric-router"]["spec"]["rules"][0]["backendRefs"][0]
    assert (route["kind"], route["name"]) == ("InferencePool", "fabric")
    # Clients of this port can read users' requests.
    ingress = everything["NetworkPolicy/fabric-router"]["spec"]["ingress"]
    assert [rule["from"] for rule in ingress if {"port": port, "protocol": "TCP"} in rule["ports"]] == [
        [{"podSelector": {"matchLabels": {"app": "envoy"}}}]]


def test_routers_find_the_pods_of_an_existing_pool():
    sets = ["metadata.enabled=false", "node.enabled=false", "router.keyless=true", "networkPolicy.enabled=false"]
    sets += [f"router.endpointPicker.{value}" for value in ("enabled=true", "makePool=false", "engineLabels.app=vllm", "enginePort=8200")]
    objects = Objects(template(*(arg for value in sets for arg in ("--set", value))))
    assert not [name for name in objects if name.startswith("InferencePool/")]
    engines = objects["Service/weft-engines"]["spec"]
    assert (engines["selector"], engines["clusterIP"], engines["ports"][0]["targetPort"]) == ({"app": "vllm"}, "None", 8200)
    config = tomllib.loads(objects["ConfigMap/weft-router"]["data"]["weft.toml"])
    assert config["kubernetes"] == [{"selector": "kubernetes.io/service-name=weft-engines"}]
    router = objects["Deployment/weft-router"]["spec"]["template"]["spec"]
    assert "account" in {volume["name"] for volume in router["volumes"]} and "Role/weft-router" in objects
    patch = json.loads(re.search(r"kubectl patch inferencepool .*?-p '(.*?)'", (CHART / "README.md").read_text(), re.S)[1])
    picker = patch["spec"]["endpointPickerRef"]
    assert objects[f"Service/{picker['name']}"]["spec"]["ports"][0]["port"] == picker["port"]["number"]


def test_all_engines_of_a_pod_are_in_the_pool_and_in_its_service():
    sets = ["networkPolicy.enabled=false", "router.endpointPicker.enabled=true", "router.endpointPicker.engineLabels.app=vllm"]
    sets += ["router.endpointPicker.enginePort={8000,8001,8002}"]
    objects = Objects(template(*(arg for value in sets for arg in ("--set", value))))
    ports = objects["Service/weft-engines"]["spec"]["ports"]
    assert [(port["name"], port["port"], port["targetPort"]) for port in ports] == [
        (f"http-{number}", 8000 + number, 8000 + number) for number in range(3)]
    assert [port["number"] for port in objects["InferencePool/weft"]["spec"]["targetPorts"]] == [8000, 8001, 8002]


def test_a_router_has_time_for_its_last_answers(default):
    spec = default["Deployment/weft-router"]["spec"]["template"]["spec"]
    lame = spec["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]
    drain = next(int(arg[len("--drain="):-1]) for arg in spec["containers"][0]["args"] if arg.startswith("--drain="))
    assert spec["terminationGracePeriodSeconds"] > lame + drain


def test_a_node_has_time_to_hand_its_blocks_over(default):
    spec = default["DaemonSet/weft-node"]["spec"]["template"]["spec"]
    over = int(re.search(r'\[drain\]\nwithin = "(\d+)s"', default["ConfigMap/weft-node"]["data"]["weft.toml"])[1])
    drain = next(int(arg[len("--drain="):-1]) for arg in spec["containers"][0]["args"] if arg.startswith("--drain="))
    assert spec["terminationGracePeriodSeconds"] > over + 2 * drain


def test_the_job_that_creates_the_ca_has_no_other_permission(default):
    rules = default["Role/weft-ca"]["rules"]
    assert rules == [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["create"]}]
    hooks = {name: found["metadata"]["annotations"] for name, found in default.items() if name.endswith("/weft-ca")}
    assert set(hooks) == {"ServiceAccount/weft-ca", "Role/weft-ca", "RoleBinding/weft-ca", "Job/weft-ca"}
    for annotations in hooks.values():
        assert annotations["helm.sh/hook"] == "pre-install,pre-upgrade"
    weights = {name: int(annotations["helm.sh/hook-weight"]) for name, annotations in hooks.items()}
    assert weights["Job/weft-ca"] > weights["RoleBinding/weft-ca"] > weights["Role/weft-ca"]


def test_routers_may_only_read_endpoint_slices():
    selectors = ["--set", "router.kubernetes[0].selector=a=b", "--set", "router.kubernetes[1].selector=c=d"]
    objects = Objects(template(*selectors))
    assert objects["Role/weft-router"]["rules"] == [
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]}
    ]
    account = "/var/run/secrets/kubernetes.io/serviceaccount"
    for name, spec in objects.pods():
        mounts = {c["name"] for c in spec["containers"] + spec.get("initContainers", [])
                  if account in {mount["mountPath"] for mount in c.get("volumeMounts", [])}}
        assert mounts == ({"router"} if name == "Deployment/weft-router" else set()), name
    assert "Role/weft-router" not in Objects(template())


def test_weft_accepts_the_ca_of_cert_manager():
    objects = Objects(template("--set", "tls.mode=certManager", "--set", "cluster=prod"))
    ca = objects["Certificate/weft-ca"]["spec"]
    # `weft certs issue` reads the cluster's name from this URI, and needs the key in PKCS 8.
    assert ca["uris"] == ["weft://prod/ca"] and ca["isCA"] and ca["privateKey"]["encoding"] == "PKCS8"
    volume = objects["StatefulSet/weft-metadata"]["spec"]["template"]["spec"]["volumes"][1]["secret"]
    assert volume["secretName"] == ca["secretName"]
    assert {item["key"]: item["path"] for item in volume["items"]} == {"tls.crt": "ca.pem", "tls.key": "ca.key"}
    assert "Job/weft-ca" not in objects


def test_cas_of_cert_manager_are_restricted_by_their_names():
    objects = Objects(template("--set", "tls.mode=certManager", "--set", "cluster=prod"))
    assert objects["Issuer/weft-ca"]["spec"] == {"ca": {"secretName": objects["Certificate/weft-ca"]["spec"]["secretName"]}}
    for role, pod in (("node", "DaemonSet/weft-node"), ("router", "Deployment/weft-router")):
        ca = objects[f"Certificate/weft-ca-{role}"]["spec"]
        assert ca["uris"] == [f"weft://prod/ca/{role}"] and ca["isCA"] and ca["issuerRef"]["name"] == "weft-ca"
        volumes = objects[pod]["spec"]["template"]["spec"]["volumes"]
        volume = next(volume["secret"] for volume in volumes if volume["name"] == "ca")
        assert volume["secretName"] == ca["secretName"]
        assert {item["key"]: item["path"] for item in volume["items"]} == {"tls.crt": "ca.pem", "tls.key": "ca.key", "ca.crt": "issuer.pem"}


def test_the_job_reads_the_secrets_that_exist_and_refuses_to_replace_yours():
    for sets, is_made in ([], True), (["--set=tls.mode=existingSecret", "--set=tls.secretName=weft-ca"], False):
        pod = Objects(template(*sets))["Job/weft-ca"]["spec"]["template"]["spec"]
        # A pod whose Secret is missing would wait for it, instead of saying so.
        sources = {source["secret"]["name"]: source["secret"]["optional"] for source in pod["volumes"][0]["projected"]["sources"]}
        assert sources == {"weft-ca": True, "weft-ca-node": True, "weft-ca-router": True}
        assert ("--existing" in pod["containers"][0]["args"]) != is_made


def test_nothing_is_created_before_a_release_that_has_all_secrets():
    objects = Objects(template("--set=tls.mode=existingSecret", "--set=tls.secretName=weft-ca", "--set=tls.delegate=false"))
    assert not [name for name, found in objects.items() if "pre-install" in found["metadata"].get("annotations", {}).get("helm.sh/hook", "")]
    # It is the only source of the CA there.
    assert "Job/weft-ca" in Objects(template("--set=tls.delegate=false"))


def test_the_binary_accepts_the_rendered_configuration(layout, tmp_path):
    weft = os.environ.get("WEFT")
    if not weft:
        pytest.skip("set WEFT to a built weft, as `make chart` does")
    roles = [name for name in layout if name.split("/")[0] in ("StatefulSet", "DaemonSet", "Deployment") and not name.endswith("-injector")]
    assert roles
    for name in roles:
        container = layout[name]["spec"]["template"]["spec"]["containers"][0]
        config = layout["ConfigMap/" + name.split("/")[1]]["data"]["weft.toml"]
        file = tmp_path / "weft.toml"
        # Names of Services only resolve inside Kubernetes.
        file.write_text(re.sub(r"[\w.-]+[.]svc:", "127.0.0.1:", config))
        known = {"MEMBER": "1", "POD_IP": "127.0.0.1", "NODE_NAME": "10", "POD_NAME": "router-x"}
        known["POD_IP"] = "::1" if "[$(POD_IP)]" in " ".join(container["args"]) else known["POD_IP"]
        args = [re.sub(r"\$\((\w+)\)", lambda found: known[found[1]], arg) for arg in container["args"]]
        args = [arg.replace("/etc/weft/weft.toml", str(file)).replace("/identity/", "/nowhere/") for arg in args]
        sets = [f"--set=state_dir={tmp_path}/state", "--set=host_memory=2MiB"] if name.startswith("DaemonSet/") else []
        done = subprocess.run([weft, *args, *sets], capture_output=True, text=True, timeout=30)
        # The whole configuration is valid: the first error is about a file that only exists in a pod.
        output = done.stdout + done.stderr
        missing = re.search("cannot read (/nowhere/|the master key in /at-rest/|the file of API keys /keys/)", output)
        assert done.returncode == 78 and missing, f"{name}: {output}"
