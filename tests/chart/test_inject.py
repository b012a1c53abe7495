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
        (SERVICE.encode("utf-16"), "UTF-16"),
        (f"{SERVICE}---\na:\u00a0b\nc: d", "Line 5 has a no-break space"),
    ],
)
def test_a_file_that_is_no_yaml_is_refused(text, reason):
    done = inject(text)
    assert (done.returncode, done.stdout) == (64, b"") and reason in done.stderr.decode()
