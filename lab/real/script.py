"""How the scripts of this folder speak to their user."""

import sys
from collections.abc import Callable

from harness.process import Ended
from harness.waiting import Failed


def step(what: str) -> None:
    """Say which step begins."""
    print(f"==> {what}", file=sys.stderr, flush=True)


def run_script(main: Callable[[], None]) -> None:
    """Run a script. A program that does not come up ends it with a message."""
    try:
        main()
    except (Ended, Failed) as error:
        sys.exit(str(error))
