"""`make release-check` covers each target, and loses no result."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from checks import CHECKS, NOT_CHECKS
from results import Result, Results, Verdict, judge

HERE = Path(__file__).resolve().parent
PROGRAM = """
import sys, run
from checks import Check
from needs import program
sys.exit(run.main([
    Check("good", "echo $ARGS good >> target/ran", 1),
    Check("bad", "echo bad >> target/ran; test -e target/mended", 1),
    Check("exotic", "true", 1, (program("no-such-program"),)),
    Check("slow", "test ! -e target/slow || { sleep 600 & echo $! > target/slow; wait; }", 1),
]))
"""


class Checkout:
    def __init__(self, folder):
        self.folder, self.target = folder, folder / "target"
        self.target.mkdir()
        (folder / ".gitignore").write_text("target\n")
        self.git("init")
        self.commit()

    def git(self, *arguments):
        settings = ["-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *settings, *arguments], cwd=self.folder, check=True, capture_output=True)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message=next")

    def start(self, *arguments):
        environment = os.environ | {"PYTHONPATH": str(HERE), "ARGS": "not for checks"}
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([sys.executable, "-c", PROGRAM, *arguments], cwd=self.folder, env=environment, **streams)

    def check(self, *arguments):
        return ended(self.start(*arguments))

    def ran(self):
        return (self.target / "ran").read_text().split()


def ended(process):
    output = process.communicate(timeout=120)[0].decode()
    return process.returncode, dict(re.findall(r"^\| (good|bad|exotic|slow) \| (.*?) \|", output, re.MULTILINE)), output


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def test_each_target_is_a_check_or_has_a_reason():
    listed = set(re.findall(r"^([a-z0-9-]+):.*##", (HERE.parents[1] / "Makefile").read_text(), re.MULTILINE))
    checked = {check.command.split()[1] for check in CHECKS if check.command.startswith("make ")}
    assert listed == checked | set(" ".join(NOT_CHECKS.values()).split())


def test_it_goes_on_after_a_failure_and_repeats_what_has_not_passed_on_this_commit(checkout):
    status, table, output = checkout.check()
    assert (status, table) == (1, {"good": "passed", "bad": "failed", "exotic": "cannot run here", "slow": "passed"})
    assert "needs no-such-program in PATH" in output
    (checkout.target / "mended").touch()
    assert (checkout.check()[0], checkout.ran()) == (0, ["good", "bad", "bad"])
    checkout.commit()
    checkout.check("bad")
    checkout.check()
    assert checkout.ran()[3:] == ["bad", "good"]


def test_an_interruption_ends_the_running_check_and_keeps_the_results(checkout):
    pipe = checkout.target / "slow"
    os.mkfifo(pipe)
    process = checkout.start()
    state = Path("/proc", pipe.read_text().strip(), "cmdline")
    process.send_signal(signal.SIGINT)
    status, table, _ = ended(process)
    assert (status, table["good"], table["slow"]) == (1, "passed", "not run")
    assert not state.exists() or not state.read_bytes()
    pipe.unlink()
    assert (checkout.check()[1]["slow"], checkout.ran().count("good")) == ("passed", 1)


def test_runs_side_by_side_keep_each_others_results(tmp_path):
    runs = {name: Results(tmp_path) for name in ("soak", "whole")}
    for name, results in runs.items():
        results.add(name, Result(Verdict.PASSED, "0", 1, ""))
    assert set(Results(tmp_path).by_name) == {"soak", "whole"}


def test_unknown_names_and_uncommitted_changes_are_refused(checkout):
    assert "there is no check god. Expected some of: good bad" in checkout.check("god")[2]
    (checkout.folder / "new").touch()
    assert "Commit or remove these changes first:\n?? new" in checkout.check()[2]
    assert not (checkout.target / "ran").exists()


def test_a_missed_goal_is_a_figure_unless_something_else_has_failed():
    missed = "weft: missed goals: speed of slow\nmake: *** [Makefile:1: peers] Error 1\n"
    assert judge(2, missed) == (Verdict.PASSED, "missed goals: speed of slow")
    assert judge(2, f"weft: cannot start haproxy\n{missed}")[0] == judge(2, "")[0] == Verdict.FAILED
