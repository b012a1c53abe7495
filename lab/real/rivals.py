"""Replays coding agents on real engines with each cache, and counts what the engines compute (docs/benchmarks.md)."""

import argparse
import hashlib
import itertools
import json
import math
import sys
from dataclasses import asdict, replace
from pathlib import Path

import caches
import caches_sglang
import ideal
import recorded
import results
import testbed as testbeds
import throttle
import traffic
import workloads
from engine import PAGE_TOKENS
from script import run_script, step
from testbed import HOSTS
from trial import Measurement, Trial
from workloads import Situation

ARMS = caches.ARMS | caches_sglang.ARMS
SITUATIONS = {"vllm": workloads.SITUATIONS, "sglang": workloads.WITH_SGLANG}


def arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="make rivals ARGS=", description=__doc__)
    testbeds.add_arguments(parser, "target/rivals", testbeds.TINY)
    parser.add_argument("--engine", choices=SITUATIONS, default="vllm", help="default: %(default)s")
    parser.add_argument("--trace", type=Path, help="sessions to replay instead of generated ones")
    parser.add_argument("--only", nargs="*", choices=ARMS, help="measure only these, and keep the others' last results")
    parser.add_argument("--situations", nargs="+", help="default: all; for a trained model on a CPU, equal")
    parser.add_argument("--unthrottled", action="store_true", help="do not slow links and drives down to the pace of a CPU")
    parser.add_argument("--runs", type=int, default=1, choices=range(1, 10), metavar="1-9", help="of each replay (default: 1)")
    args = parser.parse_args()
    if unknown := set(args.situations or ()) - SITUATIONS[args.engine].keys():
        parser.error(f"no situation {sorted(unknown)} with {args.engine}: choose from {', '.join(SITUATIONS[args.engine])}")
    return args


def prepare(args: argparse.Namespace) -> Trial:
    """Get the model and the requests."""
    testbed = testbeds.prepare(args)
    if args.engine == "sglang" and testbed.gpus:
        sys.exit("ENGINE=sglang runs only on a machine without GPUs: SGLang is not installed for them")
    is_throttled = not testbed.gpus and not args.unthrottled
    if is_throttled:
        throttle.enter_own_network()
    workload = workloads.TINY if args.model == testbeds.TINY else workloads.ON_GPU if testbed.gpus else workloads.SAMPLE
    sessions = recorded.sessions(args.trace, workload.shrink) if args.trace else traffic.generated(workload.shrink)
    turns = list(itertools.islice(traffic.interleave(sessions, workload.agents, workload.context_tokens), workload.requests))
    if not turns:
        sys.exit(f"{args.trace} has no session that begins with at most {workload.context_tokens * workload.shrink} tokens")
    return Trial(testbed, workload, turns, is_throttled)


def folder_of(trial: Trial, situation: Situation, arm: str) -> Path:
    """Return where a replay keeps its logs and its result. Replays that differ in nothing have the same folder."""
    sizes = situation if ARMS[arm].uses_memory else replace(situation, memory=0, drive=0, lenders=0)
    inputs = hashlib.sha256(repr((trial.testbed.model, trial.workload, trial.turns, trial.is_throttled)).encode())
    name = f"{arm}-{sizes.device}-{sizes.memory}-{sizes.drive}{'-disturbed' * sizes.is_disturbed}"
    name += "-unequal" * sizes.is_unequal + "-growing" * sizes.is_growing + "-lenders" * bool(sizes.lenders)
    return trial.testbed.state / inputs.hexdigest()[:8] / name


def results_in(folder: Path) -> list[Path]:
    """Return the file of each run of a replay."""
    return sorted(folder.glob("result-*.json"))


def compare(trial: Trial, situation: Situation) -> results.Comparison:
    """Collect the last results of a situation."""
    prompts = [turn.prompt for _, turn in trial.turns_in(situation)]
    devices = len(HOSTS) * (situation.device + situation.memory) + situation.lenders * situation.memory
    pool_tokens = devices * trial.workload.device_tokens
    files = {ARMS[arm].title: results_in(folder_of(trial, situation, arm)) for arm in ARMS if arm in situation.arms}
    return results.Comparison(
        situation.title,
        sum(map(len, prompts)),
        ideal.computed_tokens(prompts, math.inf if situation.drive else pool_tokens, PAGE_TOKENS),
        {title: [Measurement(**json.loads(file.read_text())) for file in runs] for title, runs in files.items() if runs},
    )


def main() -> None:
    """Measure the caches, and write the table and the picture."""
    args = arguments()
    trial = prepare(args)
    situations = SITUATIONS[args.engine]
    names = args.situations or (["equal"] if trial.workload is workloads.SAMPLE else situations)
    wanted = [(situations[name], arm) for name in names for arm in situations[name].arms if args.only is None or arm in args.only]
    replays = {folder_of(trial, situation, arm): (situation, ARMS[arm]) for situation, arm in wanted}
    # The caches take turns, so that a change of the machine's speed affects all.
    for number, (run, folder) in enumerate(itertools.product(range(args.runs), replays), 1):
        situation, arm = replays[folder]
        step(f"{number} of {args.runs * len(replays)}: {arm.title}; {situation.title} (logs: {folder})")
        measurement = trial.run(situation, arm, folder)
        for outdated in results_in(folder)[run:]:
            outdated.unlink()
        (folder / f"result-{run}.json").write_text(json.dumps(asdict(measurement)))

    comparisons = [one for situation in situations.values() if (one := compare(trial, situation)).by_arm]
    table, stem = results.table(comparisons), trial.testbed.state / ("rivals" if args.engine == "vllm" else "rivals-sglang")
    stem.with_suffix(".md").write_text(table + "\n")
    stem.with_suffix(".svg").write_text(results.picture(comparisons))
    print(f"\n{table}\n\ntable and picture: {stem}.md, {stem.name}.svg")


if __name__ == "__main__":
    try:
        run_script(main)
    except KeyboardInterrupt:
        sys.exit("interrupted: `make rivals ARGS='--situations … --only …'` measures what is left")
