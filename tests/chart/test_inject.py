"""`weft inject` with manifests as people have them. `make kubernetes` runs such pods."""

import json
import os
import subprocess

import kubernetes_validate
import pytest
import yaml

SERVICE = "# Stays as it is.\nkind: Service\nmetadata: {name: vllm}\n"
ENGINE = {"name": "engine", "image": "vllm/vllm-openai:v0.32.0", "args": ["Qwen/Qwen3-8B"]}


def inject(text: str | bytes, *args: str) -> subprocess.CompletedProcess:
    command = [os.environ["WEFT"], "inject", "--image=weft:1", *args]
    return subprocess.run(command, input=text if isinstance(text, bytes) else text.encode(), capture_output=True)


def pod(annotations=None, spec=None, **engine) -> dict:
    metadata = {"name": "vllm", "annotations": annotations or {}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [ENGINE | engine]} | (spec or {})}


def injected(thing: dict, *args: str) -> dict:
    done = inject(yaml.safe_dump(thing), *args)
    assert done.returncode == 0, done.stderr
    assert inject(done.stdout, *args).stdout == done.stdout
    return yaml.safe_load(done.stdout)


def variables(container: dict) -> dict:
    return {one["name"]: one.get("value") for one in container.get("env", [])}


def test_the_result_is_a_valid_pod_with_the_same_command_and_requests():
    limits = {"cpu": "8", "memory": "64Gi"}
    result = injected(pod(resources={"limits": limits | {"nvidia.com/gpu": "1"}}), "--pull-secret=registry")
    kubernetes_validate.validate(result, "1.30", strict=True)
    assert result["spec"]["containers"][0].items() >= ENGINE.items()
    assert [one["resources"] for one in result["spec"]["initContainers"]] == [{"limits": limits}] * 2
    assert result["spec"]["imagePullSecrets"] == [{"name": "registry"}]


@pytest.mark.parametrize(
    "engine",
    [
        {"image": "ours", "command": ["sh", "-c", "set -e\nexec vllm \\\n  serve $MODEL"]},
        {"image": "ours", "command": ["python3", "-m", "sglang.launch_server"]},
        {"image": "lmsysorg/sglang:latest", "command": ["/start.sh"]},
    ],
)
def test_sidecars_are_left_alone(engine):
    sidecars = [{"name": "a", "image": "vllm/vllm-router"}, {"name": "b", "image": "proxy", "args": ["--vllm-port=8200"]}]
    *others, changed = injected(pod(spec={"containers": [*sidecars, ENGINE | engine]}))["spec"]["containers"]
    assert others == sidecars and "WEFT_INJECTED" in variables(changed)


def test_all_ranks_of_a_group_get_weft_or_none():
    group = {"leaderTemplate": pod(), "workerTemplate": pod(image="ours", resources={"limits": {"nvidia.com/gpu": 8}})}
    thing = {"kind": "List", "items": [{"kind": "LeaderWorkerSet", "spec": {"leaderWorkerTemplate": group}}]}
    assert json.dumps(injected(thing)).count("weft/injected") == 2
    group["workerTemplate"]["spec"]["hostUsers"] = False
    assert json.loads(inject(json.dumps(thing)).stdout) == thing


def template(labels=None, **engine) -> dict:
    return {"metadata": {"labels": labels or {}}, "spec": {"containers": [ENGINE | engine]}}


def has_weft(one: dict) -> bool:
    return "weft/injected" in one["metadata"]["labels"]


def test_templates_are_found_wherever_they_are():
    job = {"kind": "CronJob", "spec": {"jobTemplate": {"spec": {"template": template()}}}}
    assert has_weft(injected(job)["spec"]["jobTemplate"]["spec"]["template"])
    roles = [template(), template(image="gateway"), template({"weft/inject": "false"})]
    storm = {"kind": "StormService", "spec": {"template": {"spec": {"roles": [{"template": one} for one in roles]}}}}
    assert [has_weft(role["template"]) for role in injected(storm)["spec"]["template"]["spec"]["roles"]] == [True, False, False]


def test_all_gpus_of_a_ray_cluster_get_weft_or_none():
    gpu = {"image": "ray", "resources": {"limits": {"nvidia.com/gpu": 1}}}
    groups = [{"template": one} for one in (template({"weft/inject": "true"}, **gpu), template(**gpu), template(image="ray"))]
    thing = {"kind": "RayCluster", "spec": {"headGroupSpec": {"template": template(image="ray")}, "workerGroupSpecs": groups}}
    spec = injected(thing)["spec"]
    assert [has_weft(one["template"]) for one in (spec["headGroupSpec"], *spec["workerGroupSpecs"])] == [False, True, True, False]
    groups[1]["template"]["metadata"]["labels"]["weft/inject"] = "false"
    done = inject(json.dumps(thing))
    assert json.loads(done.stdout) == thing and b"only some ask for weft" in done.stderr


@pytest.mark.parametrize(
    ("spec", "at"),
    [
        ({"containers": [ENGINE]}, "/spec/containers/0"),
        ({"template": {"containers": [ENGINE]}}, "/spec/template/containers/0"),
        ({"engineConfig": {"runner": ENGINE}}, "/spec/engineConfig/runner"),
    ],
)
def test_an_engine_without_a_template_is_named(spec, at):
    runtime = {"kind": "ServingRuntime", "metadata": {"name": "a"}, "spec": spec}
    done = inject(yaml.safe_dump_all([pod(), runtime]))
    assert done.returncode == 77 and f"ServingRuntime/a at {at} is left as it is" in done.stderr.decode()
    assert list(yaml.safe_load_all(done.stdout))[1] == runtime
    runtime["metadata"]["labels"] = {"weft/inject": "false"}
    assert inject(yaml.safe_dump_all([pod(), runtime])).returncode == 0


@pytest.mark.parametrize(
    "text",
    [
        yaml.safe_dump_all([{"kind": "Service"}, pod()]).encode("utf-16"),
        f"kind: Secret\nkind: Service\n---\n{yaml.safe_dump(pod())}",
        "\n".join(json.dumps(one, indent="\t") for one in ({"kind": "Service"}, pod({"a": "\U0001f600"}))),
    ],
    ids=["UTF-16", "a repeated key", "a sequence of JSON objects"],
)
def test_it_reads_what_kubectl_reads(text):
    done = inject(text)
    assert done.returncode == 0, done.stderr
    service, changed = yaml.safe_load_all(done.stdout)
    assert service == {"kind": "Service"} and has_weft(changed)


def test_a_folder_is_read_in_the_order_of_its_names(tmp_path):
    for name, text in {"a.yml": SERVICE.strip(), "b.yaml": SERVICE, "c.json": json.dumps(pod()), "notes.txt": "["}.items():
        (tmp_path / name).write_text(text)
    assert [one["kind"] for one in yaml.safe_load_all(inject("", str(tmp_path)).stdout)] == ["Service", "Service", "Pod"]


def test_what_the_pod_sets_stays():
    hook = {"preStop": {"exec": {"command": ["drain"]}}}
    own = {"weft/settings": '{"tenant": "$(a)"}'}
    given = pod(own, {"terminationGracePeriodSeconds": 600}, lifecycle=hook, env=[{"name": "PYTHONPATH", "value": "/app"}])
    spec = injected(given, '--settings={"tenant": "b", "tails": true}')["spec"]
    (engine,) = spec["containers"]
    assert (spec["terminationGracePeriodSeconds"], engine["lifecycle"]) == (600, hook)
    assert variables(engine)["PYTHONPATH"] == "/opt/weft/python:/app"
    assert json.loads(variables(engine)["WEFT_INJECTED"])["settings"] == {"tenant": "$$(a)", "tails": True}
    referred = pod(env=[{"name": "PYTHONPATH", "valueFrom": {"configMapKeyRef": {"name": "a", "key": "b"}}}])
    assert variables(injected(referred)["spec"]["containers"][0])["PYTHONPATH"] == "/opt/weft/python:$(WEFT_OWN_PYTHONPATH)"


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (pod({"weft/containers": "engine, typo"}), "'typo'"),
        (pod({"weft/settings": "tenant=a"}), "no JSON object"),
        (pod(command=["sh", "-c", "PYTHONPATH=/app vllm serve m"]), "append :$PYTHONPATH"),
        (pod(env=[{"name": "PYTORCH_CUDA_ALLOC_CONF", "value": "expandable_segments:True"}]), "--enable-sleep-mode"),
        (pod(volumeMounts=[{"name": "a", "mountPath": "/opt/weft/"}]), "mount it elsewhere"),
        (pod(env={"A": "b"}), "env, or a field"),
        (pod(image="nginx"), "weft/inject"),
    ],
)
def test_what_cannot_be_changed_is_left_with_the_reason(given, reason):
    done = inject(yaml.safe_dump(given))
    assert done.returncode == 77 and reason in done.stderr.decode()
    assert done.stdout.decode() == yaml.safe_dump(given)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_values_keep_the_meaning_that_they_have_for_kubectl(line_end):
    texts = ["yes", "on", "0440", "1e3", "null", "", "1_000", "0x1f", "2027-01-01", " a: b\n\n# c\n", "long  text " * 30, "::"]
    engine = json.dumps(ENGINE | {"args": texts})
    workload = (
        f"kind: Pod\nspec:\n  hostIPC: yes\n  volumes: [{{name: a, secret: {{defaultMode: 0440}}}}]\n  containers: [{engine}]\n"
    )
    done = inject(f"\ufeff---\n---\n{SERVICE}--- # the engine\n{workload}---\n".replace("\n", line_end))
    assert SERVICE.replace("\n", line_end) in done.stdout.decode()
    _, result = filter(None, yaml.safe_load_all(done.stdout))
    assert result["spec"]["containers"][0]["args"] == texts
    assert (result["spec"]["hostIPC"], result["spec"]["volumes"][0]["secret"]) == (True, {"defaultMode": 0o440})


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"{SERVICE}---\na: [", "line 4"),
        (f"# \xe9\n{SERVICE}".encode("latin-1"), "save it as UTF-8"),
        (f"{SERVICE}---\na:\u00a0b\nc: d", "Line 5 has a no-break space"),
    ],
)
def test_a_file_that_is_no_yaml_is_refused(text, reason):
    done = inject(text)
    assert (done.returncode, done.stdout) == (64, b"") and reason in done.stderr.decode()
