"""What an upgrade changes, and what it leaves."""

import shutil

import pytest
from conftest import CHART, ROOT, Objects, template

RELEASED = sorted((ROOT / "tests/upgrade").glob("*/values.yaml"))


@pytest.mark.parametrize("defaults", RELEASED, ids=lambda file: file.parent.name)
@pytest.mark.parametrize(
    "more", ["cluster=weft", "engines.namespaces={chat},injector.enabled=false", "node.network.secondary={a}"]
)
def test_reused_values_mean_the_same_as_given_ones(tmp_path, defaults, more):
    """With `--reuse-values`, Helm renders the chart with the defaults of the release that runs."""
    chart = shutil.copytree(CHART, tmp_path / "weft")
    shutil.copy(defaults, chart / "values.yaml")
    assert template("--set", more, chart=chart) == template("-f", str(defaults), "--set", more)


def test_every_template_adds_the_defaults_that_such_an_upgrade_lacks():
    files = [file for file in (CHART / "templates").rglob("*.*") if file.suffix != ".tpl"]
    assert [file.name for file in files if not file.read_text().startswith('{{- include "weft.defaults" . -}}')] == []


def test_a_change_of_members_restarts_neither_daemons_nor_routers(default):
    five = Objects(template("--set", "metadata.members=5"))
    for name in ("DaemonSet/weft-node", "Deployment/weft-router"):
        assert five[name] == default[name]


def test_without_namespaces_of_engines_nothing_is_outside_of_the_releases(default):
    assert not [name for name in default if name.startswith(("Mutating", "Cluster", "Persistent")) or "inject" in name]


def test_an_affinity_of_the_user_still_needs_the_label_of_nvidia():
    term = "node.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0]"
    pod = Objects(template("--set", f"{term}.key=rack,{term}.operator=Exists"))["DaemonSet/weft-node"]["spec"]["template"]["spec"]
    assert pod["nodeSelector"] == {"nvidia.com/gpu.present": "true"}
    assert "gke" not in str(pod["affinity"])
