"""Runs the commands of the chart's README for a real vLLM, and then all that befalls its pods and hosts, under load.

The only additions are values for `helm install`: `stock.SMALL`, and less time until an engine counts as lost.
"""

import re
import tempfile
import time
from pathlib import Path

import images
import stock
from release import HELM
from rolling import Scenario
from stock import THIRD, roster, settled, weft
from up import ROOT, await_that, kubectl, power_off, run


def follow(heading: str, block: int, folder: Path) -> str:
    """Runs a block of commands below a heading, and returns their output."""
    section = (ROOT / "charts/weft/README.md").read_text().partition(f"# {heading}\n")[2]
    commands = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[block].replace("REGISTRY", images.REGISTRY)
    values = f"{stock.SMALL},router.settings.health\\.lost_after=60s"
    helm = f"""helm() {{ [ "$1" != install ] || set -- "$@" --set '{values}'; '{HELM}' "$@"; }}"""
    return run("sh", "-ec", f"{helm}\n{commands}", cwd=folder)


def roll_out() -> None:
    kubectl("rollout", "restart", "-n", "chat", "deployment/vllm")
    kubectl("rollout", "status", "-n", "chat", "deployment/vllm")
    settled("chat", "vllm", 2)


def scale(replicas: int) -> None:
    kubectl("scale", "-n", "chat", "deployment/vllm", f"--replicas={replicas}")
    settled("chat", "vllm", replicas)
    await_that("the roster has as many", lambda: len(roster("endpoints")) == replicas)


def restore(folder: Path) -> None:
    follow("Backups", 0, folder)
    weft("tenant", "add", "late")
    follow("Backups", 1, folder)
    kubectl("rollout", "status", "-n", "weft", "statefulset/weft-metadata", "--timeout=5m")
    tenants = weft("tenant", "list")
    assert "acme" in tenants and "late" not in tenants, tenants
    await_that("all nodes are back", lambda: len(roster("nodes")) == 3)


def remove_host() -> None:
    """Evicts all pods of a host at once, as Cluster Autoscaler does. What only that host had is a hit at another."""
    stays, goes = settled("chat", "vllm", 2)
    computed = stock.ask(goes, 2)
    kubectl("taint", "node", THIRD, "removed=true:NoExecute")
    await_that("its pods are gone", lambda: not kubectl("get", "pods", "-A", f"--field-selector=spec.nodeName={THIRD}"), 300)
    loaded = stock.ask(stays, 2)
    assert loaded["cached_tokens"] == stock.HIT_TOKENS, (computed, loaded)
    await_that("no trace is left", lambda: THIRD not in weft("status"), 300)
    kubectl("taint", "node", THIRD, "removed-")
    settled("chat", "vllm", 2)
    await_that("a new host has taken its place", lambda: len(roster("endpoints")) == 2)


def lose_host(load) -> None:
    (lost,) = [name for name, endpoint in roster("endpoints").items() if endpoint["node"] == THIRD]
    before = len(load.lines)
    await_that("its engine gets requests", lambda: any(line.get("endpoint") == lost for line in load.lines[before:]))
    power_off(THIRD)
    killed = time.time()
    await_that("its lease has ended", lambda: THIRD not in roster("nodes"))
    weft("clear", "--all", "--yes")
    await_that("its engine is removed", lambda: lost not in roster("endpoints"), 300)
    failed = [line for line in load.lines[before:] if "failure" in line]
    assert all(line.get("endpoint") == lost and line["due_unix_s"] < killed for line in failed), failed
    print(f"a host killed: {len(load.lines) - before} requests, {len(failed)} failed, which ran there", flush=True)
    assert list(broken := stock.broken()) == ["members"], f"only its metadata member is missed: {broken}"


def main(folder: Path) -> None:
    (folder / "charts").symlink_to(ROOT / "charts")
    stock.namespace("chat", "baseline")
    stock.start_two("chat")
    assert [stock.ask(pod, 1)["cached_tokens"] for pod in settled("chat", "vllm", 2)] == [0, 0], "without weft"

    follow("Get started", 0, folder)
    checked = follow("Get started", 1, folder)
    pods = settled("chat", "vllm", 2)
    assert "3 of 3 nodes have fetched a block" in checked, checked
    assert all(f"{pod['metadata']['name']}.chat" in checked for pod in pods), checked
    print("installed, and labelled", flush=True)
    stock.shares(*pods, seed=1)

    own = stock.chats("own-service", "http://vllm.chat.svc:8000")
    key = follow("Routers and tenants", 0, folder).split()[-1]
    routed = Scenario(stock.chats("routers", stock.ROUTER, key))
    routed.phase("a rollout", roll_out)
    routed.phase("scaled down", lambda: scale(1))
    routed.phase("scaled up", lambda: scale(2))
    routed.phase("a backup restored", lambda: restore(folder))
    routed.phase("a host removed", remove_host)
    own.stop()
    print(f"meanwhile at the engines' own Service: {len(own.lines)} requests, {len(own.failed)} failed", flush=True)
    assert own.lines and not own.failed, own.failed
    lose_host(routed.load)


if __name__ == "__main__":
    with stock.test_bed("chat"), tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
