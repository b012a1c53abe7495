#!/usr/bin/env python3
"""Runs the tests of this folder, each on a new cluster. `make kubernetes` installs what that needs. Needs root."""

import argparse
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import images
import up

sys.path.append(str(up.ROOT / "tests/upgrade"))
import releases

TESTS = ("readme", "pools", "rendered", "stock_pods", "upgrade", "alone", "rolling", "rollback", "drain")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--built", type=Path, required=True, help="folder with a debug build of weft")
    parser.add_argument("--engines", type=Path, required=True, help="virtual environment with the engines")
    parser.add_argument("--released", type=Path, help="binary of the last release; by default, it is built")
    parser.add_argument("tests", nargs="*", default=TESTS, help=f"some of {', '.join(TESTS)}; or `cluster`, until Ctrl-C")
    args = parser.parse_args()
    if unknown := set(args.tests) - {*TESTS, "cluster"}:
        parser.error(f"there is no test {', '.join(unknown)}: expected some of {', '.join(TESTS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ.update(
        KUBECONFIG=str(up.STATE / "kubeconfig"), KUBECACHEDIR=str(up.STATE / "cache"), BUILT=str(args.built.resolve())
    )
    released = args.released or (releases.built(releases.RELEASES[-1]) if "upgrade" in args.tests else None)
    failed = []
    try:
        store = images.prepare(args.built.resolve(), released, args.engines.absolute())
        for test in args.tests:
            print(f"== {test}", flush=True)
            began = time.monotonic()
            up.up(store)
            if test == "cluster":
                print(f"export KUBECONFIG={up.STATE}/kubeconfig", flush=True)
                signal.pause()
            if subprocess.run([sys.executable, Path(__file__).with_name(f"{test}.py")]).returncode:
                failed.append(test)
            print(f"== {test} {'FAILED' if test in failed else 'passed'} after {time.monotonic() - began:.0f} s", flush=True)
    except KeyboardInterrupt:
        sys.exit("run.py: interrupted")
    except (RuntimeError, OSError) as error:
        sys.exit(f"run.py: {error}")
    finally:
        up.down()
    sys.exit(f"run.py: failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
