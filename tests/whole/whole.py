"""Tests weft as it is installed: agents on real engines behind the router, through an operator's week (docs/whole.md)."""

import argparse
import contextlib
import re
import shutil
import signal
import sys
from collections.abc import Iterator

import testbed as testbeds
from script import run_script, step

import comparison
from agents import Agents
from engines import KINDS
from installation import Installation
from week import Week

COMPLAINT = re.compile(
    r"weft is off.*|weft has also failed.*|weft: .* (?:failed|are lost|deviates|have not reported).*|.*panicked.*"
)


def damage(installation: Installation) -> Iterator[str]:
    """What is wrong with the idle installation."""
    weft = installation.weft
    for process in (*installation.engines.values(), *weft.nodes.values(), *weft.members.values(), weft.router):
        process.check()
        yield from (f"{process.name}: {line}" for line in COMPLAINT.findall(process.log.read_text(errors="replace")))
    if weft.total("weft_node_off_engines"):
        yield "a node has an engine without weft"
    yield from (f"{engine.name} lacks pages" for engine in installation.engines.values() if not engine.has_all_pages())
    weft.router.await_engines(len(installation.engines))


def run(installation: Installation, seed: int) -> list[str]:
    with contextlib.closing(Agents(installation.weft.router.url, seed, streams_chats=installation.kind.streams_chats)) as agents:
        week = Week(installation, agents, seed)
        week.play()
    step(f"seed {seed}: comparing {len(agents.responses)} responses with those of an engine without weft")
    faults = [*damage(installation), *comparison.faults(installation, week, agents.responses)]
    faults += [f"not tested, since this is 0: {name}" for name, count in week.counts.items() if count <= 0]
    whole = [one for one in agents.responses if one.is_whole]
    tokens = sum(one.usage["prompt_tokens"] for one in whole)
    computed = tokens - sum(one.cached_tokens for one in whole) + week.counts["verified"] * installation.kind.hides_verification
    print(
        f"seed {seed} {'FAILED' if faults else 'passed'}: {len(whole)} of {len(agents.responses)} responses are whole;",
        f"{computed / tokens:.1%} of {tokens} prompt tokens computed;",
        ", ".join(f"{count:.0f} {name}" for name, count in week.counts.items()),
        flush=True,
    )
    return faults


def main() -> None:
    parser = argparse.ArgumentParser(prog="make whole ARGS=", description=__doc__)
    testbeds.add_arguments(parser, "target/whole", testbeds.TINY)
    parser.add_argument("--engine", choices=KINDS, default="vllm", help="default: %(default)s")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many weeks follow each other")
    parser.set_defaults(subnet="127.0.98")
    args = parser.parse_args()
    testbed = testbeds.prepare(args)
    if args.engine == "sglang" and testbed.gpus:
        sys.exit("ENGINE=sglang runs only on a machine without GPUs: SGLang is not installed for them")
    # In the background of a script it is ignored, which engines would inherit.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    logs = testbed.state / "logs" / args.engine
    shutil.rmtree(logs, ignore_errors=True)
    with contextlib.ExitStack() as stack:
        step(f"starting 3 members, 2 nodes, a router and 3 engines (logs: {logs})")
        installation = Installation(testbed, stack, logs, KINDS[args.engine])
        for seed in range(args.first, args.first + args.seeds):
            if faults := run(installation, seed):
                again = f"make whole ENGINE={args.engine} SEED={seed}"
                sys.exit("\n".join([*faults[:20], f"{len(faults)} faults. `{again}` repeats this week."]))


if __name__ == "__main__":
    run_script(main)
