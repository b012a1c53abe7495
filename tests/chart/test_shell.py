"""An engine below a shell, in a namespace of processes like that of a container, ends by the hook that `weft inject` adds."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import ROOT
from test_inject import injected, pod

CONTAINER = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]
ENGINE = """
import pathlib, runpy, signal, sys
runpy.run_path(sys.argv[1])["note_process"](pathlib.Path(sys.argv[2]))
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("drained")))
print("serves", flush=True)
sys.stdin.read()
"""


@contextlib.contextmanager
def container(script: str, folder: Path):
    if subprocess.run([*CONTAINER, "true"], capture_output=True).returncode:
        pytest.skip("cannot make namespaces")
    (folder / "engine.py").write_text(ENGINE)
    engine = f"{sys.executable} {folder}/engine.py {ROOT}/connectors/weft_kv/injected/shell.py {folder}/pid-0-a"
    command = [*CONTAINER, "sh", "-c", script.format(engine=engine)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "serves\n"
        yield process


def test_the_engine_is_told_and_the_container_ends(tmp_path):
    (changed,) = injected(pod(command=["sh", "-c", "vllm serve m; true"]))["spec"]["containers"]
    hook = [word.replace("/opt/weft", str(tmp_path)) for word in changed["lifecycle"]["preStop"]["exec"]["command"]]
    with container("sh -c '{engine}; true'; true", tmp_path) as process:
        spaces = f"/proc/{process.pid}/ns"
        enter = ["nsenter", f"--user={spaces}/user", f"--pid={spaces}/pid_for_children", "--preserve-credentials"]
        subprocess.run([*enter, *hook], check=True)
        assert process.wait(60) == 0
        assert process.stdout.read() == "drained\n"


@pytest.mark.parametrize("script", ["exec {engine}", "trap true TERM; {engine}; true", "timeout 600 {engine}; true"])
def test_an_engine_that_may_get_the_signal_gets_no_second_one(tmp_path, script):
    (tmp_path / "pid-0-a").write_text(f"{os.getpid()}\n")
    with container(script, tmp_path):
        assert not (tmp_path / "pid-0-a").exists()
