"""The chart on a cluster that already serves: where its daemons go, how large they are, and whom they admit."""

import json
import re
import subprocess

import pytest
from conftest import ROOT, until

README = ("node.hostMemory=50%", "engines.namespaces={chat}")
# No daemon becomes ready here, so a rollout must not wait for that.
AT_ONCE = "node.maxUnavailable=100%"


@pytest.fixture(scope="session")
def released(tmp_path_factory):
    """The chart of the last release."""
    folder = tmp_path_factory.mktemp("released")
    archive = subprocess.run(["git", "archive", "03f06e94", "charts/weft"], cwd=ROOT, check=True, capture_output=True)
    subprocess.run(["tar", "-xC", folder], input=archive.stdout, check=True)
    return folder / "charts/weft"


def test_each_kind_of_host_has_its_share_until_somebody_changes_that(cluster):
    cluster.add_host("large", 2000, "p5.48xlarge")
    cluster.add_host("medium", 400, "g6e.12xlarge")
    cluster.add_host("foreign", 8, "p5.48xlarge", taints=[{"key": "team", "effect": "NoSchedule"}])
    cluster.install(*README, AT_ONCE)
    cluster.await_daemons(large="1000GiB", medium="200GiB")

    cluster.add_host("small", 16, "g5.xlarge")
    cluster.add_host("lesser", 1500, "p5.48xlarge")
    cluster.add_host("unlabelled", 16)
    assert "unlabelled has room for" in cluster.install("router.replicas=3")
    cluster.await_daemons(large="1000GiB", lesser="1000GiB", medium="200GiB", small="8GiB")

    cluster.kubectl("delete", "nodes", "--all")
    cluster.install("router.replicas=2")
    cluster.kubectl("delete", "pods", "-nweft", "--all", "--force")
    cluster.add_host("again", 2000, "p5.48xlarge")
    cluster.await_daemons(again="1000GiB")
    cluster.install("node.hostMemory=25%")
    cluster.await_daemons(again="500GiB")


def test_what_does_not_fit_is_refused_with_values_that_do(cluster):
    cluster.add_host("large", 2000, "p5.48xlarge")
    cluster.add_host("medium", 400, "g6e.12xlarge")
    cluster.add_engine("first", "p5.48xlarge", memory="1700Gi")
    cluster.add_engine("second", "g6e.12xlarge", memory="300Gi", cpu="63")
    refused = cluster.helm(*README)
    assert refused.returncode != 0
    advice = re.findall(r"^  \w+ has .*: --set '?([^'\n]+)", refused.stderr, re.MULTILINE)
    assert len(advice) == 3, refused.stderr
    cluster.install(*README, *advice)
    cluster.await_daemons(large="293GiB", medium="97GiB")
    assert cluster.helm(r"node.pools.p5\.48xlarge=300GiB").returncode != 0
    cluster.install("router.replicas=3")


def test_an_engine_takes_the_place_of_a_daemon(cluster):
    cluster.add_host("large", 2000, "p5.48xlarge")
    cluster.install(*README)
    cluster.await_daemons(large="1000GiB")
    assert cluster.add_engine("late", "p5.48xlarge", memory="1100Gi") == "large"
    assert cluster.daemons() == []


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("50%", "50%", {"large": "200GiB", "medium": "200GiB", "small": "8GiB"}),
        ("6GiB", "6GiB", {"large": "6GiB", "medium": "6GiB", "small": "6GiB"}),
        ("6GiB", "50%", {"large": "1000GiB", "medium": "200GiB", "small": "8GiB"}),
    ],
)
def test_an_installation_of_the_last_release_keeps_its_size(cluster, released, before, after, expected):
    cluster.add_host("large", 2000, "p5.48xlarge")
    cluster.add_host("medium", 400, "g6e.12xlarge")
    cluster.install(*README, AT_ONCE, f"node.hostMemory={before}", chart=released)
    cluster.add_host("small", 16, "g5.xlarge")
    for _ in range(2):
        cluster.install(f"node.hostMemory={after}")
        cluster.await_daemons(**expected)


def test_a_namespace_that_is_taken_off_the_list_loses_the_socket(cluster):
    def is_admitted(namespace):
        volumes = [{"name": "socket", "persistentVolumeClaim": {"claimName": "weft-socket"}}]
        spec = {"containers": [{"name": "engine", "image": "vllm"}], "volumes": volumes}
        pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "engine"}, "spec": spec})
        done = cluster.run("kubectl", "create", "-n", namespace, "--dry-run=server", "-f-", given=pod)
        assert done.returncode == 0 or "may no longer use weft's cache" in done.stderr, done.stderr
        return done.returncode == 0

    cluster.install("engines.namespaces={chat,trial}")
    assert is_admitted("trial")
    cluster.install("engines.namespaces={chat}")
    until(lambda: not is_admitted("trial"))
    assert is_admitted("chat")
    for _ in range(2):
        cluster.install("engines.namespaces=null")
    until(lambda: not is_admitted("chat") and not is_admitted("trial"))
    cluster.install("engines.namespaces={trial}")
    until(lambda: is_admitted("trial"))
