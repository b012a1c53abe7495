#!/usr/bin/env python3
"""Runs each check of a release that has not passed on this commit, one at a time, and prints a table of all."""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from checks import CHECKS, Check
from results import Result, Results, Verdict, judge

FOLDER = Path("target/release-check")
PROGRESS_SECONDS = 60
PATIENCE = 5
"""A check that takes so many times as long as expected, and at least an hour, counts as hanging."""
STOP_SECONDS = 30


def git(*arguments: str) -> str:
    answer = subprocess.run(["git", *arguments], capture_output=True, text=True)
    if answer.returncode:
        sys.exit(f"{answer.stderr}`make release-check` needs a checkout.")
    return answer.stdout.strip()


def clean_commit() -> str:
    if changes := git("status", "--porcelain"):
        sys.exit(f"Results are recorded for a commit. Commit or remove these changes first:\n{changes}")
    return git("rev-parse", "--short=8", "HEAD")


def last_line(log: Path) -> str:
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - 4096))
        lines = file.read().decode(errors="replace").strip().splitlines() or [""]
    return "".join(filter(str.isprintable, lines[-1]))[:120]


def stop(process: subprocess.Popen) -> None:
    """Ends all that a check has started, which would disturb the next one."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGTERM)
        until = time.monotonic() + STOP_SECONDS
        while time.monotonic() < until:
            process.poll()
            os.killpg(process.pid, 0)
            time.sleep(0.1)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def wait(process: subprocess.Popen, log: Path, seconds: float) -> int | None:
    """Shows progress. Returns the exit status, unless it takes longer."""
    begun = time.monotonic()
    while (left := begun + seconds - time.monotonic()) > 0:
        with contextlib.suppress(subprocess.TimeoutExpired):
            return process.wait(min(left, PROGRESS_SECONDS))
        print(f"    {(time.monotonic() - begun) / 60:.0f} min: {last_line(log)}", flush=True)
    return None


def run(check: Check, commit: str) -> Result:
    if lacking := [need.name for need in check.needs if not need.is_met()]:
        return Result(Verdict.IMPOSSIBLE, commit, 0, f"needs {', '.join(lacking)}")
    log, begun = FOLDER / f"{check.name}.log", time.monotonic()
    # Variables on make's command line, such as ARGS, would reach each check.
    environment = {name: value for name, value in os.environ.items() if name not in {"ARGS", "MAKEFLAGS", "MAKELEVEL"}}
    with log.open("wb") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        process = subprocess.Popen(check.command, shell=True, env=environment, start_new_session=True, **streams)
    try:
        status = wait(process, log, 60 * max(60, PATIENCE * check.minutes))
    finally:
        stop(process)
    verdict, remark = (Verdict.FAILED, "it hangs: ") if status is None else judge(status, log.read_text(errors="replace"))
    return Result(verdict, commit, time.monotonic() - begun, f"{remark}see {log}" if verdict == Verdict.FAILED else remark)


def run_all(due: list[Check], results: Results, commit: str) -> None:
    for number, check in enumerate(due):
        if clean_commit() != commit:
            sys.exit("The checkout has another commit now: run this again.")
        left = sum(one.minutes for one in due[number:]) / 60
        print(f"[{number + 1}/{len(due)}] {check.name}: about {check.minutes} min, of {left:.1f} hours left", flush=True)
        result = run(check, commit)
        results.add(check.name, result)
        print(f"    {result.verdict} {result.remark}", flush=True)


def main(checks: list[Check]) -> int:
    names = [check.name for check in checks]
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"checks: {' '.join(names)}")
    parser.add_argument("names", nargs="*", metavar="CHECK", help="run only these, even if they have passed")
    parser.add_argument("--table", action="store_true", help="only print the table")
    args = parser.parse_args()
    if unknown := [name for name in args.names if name not in names]:
        parser.error(f"there is no check {', '.join(unknown)}. Expected some of: {' '.join(names)}")
    FOLDER.mkdir(parents=True, exist_ok=True)
    results = Results(FOLDER)
    if args.table:
        print(results.table(names))
        return 0
    commit = clean_commit()
    due = [one for one in checks if (one.name in args.names if args.names else not results.has_passed(one.name, commit))]
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("Interrupted. The same command goes on from here."))
    try:
        run_all(due, results, commit)
    finally:
        table = results.table(names)
        (FOLDER / "results.md").write_text(f"{table}\n")
        print(f"\n{table}")
    return int(any(results.by_name[check.name].verdict == Verdict.FAILED for check in due))


if __name__ == "__main__":
    sys.exit(main(CHECKS))
