"""Runs at each start of Python in an injected container: the image has a copy beside the package, first in ``PYTHONPATH``.

It gives back what that variable has displaced, and lets the engines load weft's plugins. Any Python 3.8 may run it.
"""

import contextlib
import importlib.machinery
import importlib.util
import json
import os
import sys
from pathlib import Path

HERE = Path(__file__).parent


def _restore_path() -> None:
    """Put the image's own ``PYTHONPATH`` behind this folder. An init container has noted it."""
    with contextlib.suppress(KeyError, OSError, ValueError):
        container = json.loads(os.environ["WEFT_INJECTED"])["container"]
        if noted := (HERE.parent / f"path-{container}").read_text():
            after = sys.path.index(str(HERE)) + 1
            sys.path[after:after] = [str(Path(entry).absolute()) for entry in noted.split(os.pathsep)]


def _allow_plugins() -> None:
    """Add weft to lists of plugins. An empty one means none for vLLM, and all for SGLang."""
    for name, listed in (("VLLM_PLUGINS", os.getenv("VLLM_PLUGINS")), ("SGLANG_PLUGINS", os.getenv("SGLANG_PLUGINS") or None)):
        if listed is not None and "weft" not in listed.split(","):
            os.environ[name] = f"{listed},weft".lstrip(",")


def _run_hidden() -> None:
    """Run the image's own ``sitecustomize``."""
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", [entry for entry in sys.path if entry != str(HERE)])
    if spec is not None and spec.loader is not None:
        sys.modules["sitecustomize"] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules["sitecustomize"])


if __name__ == "sitecustomize":
    _restore_path()
    _allow_plugins()
    _run_hidden()
