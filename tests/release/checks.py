"""The checks of a release, in the order in which they run: quick and broad ones first."""

import sys
from pathlib import Path
from typing import NamedTuple

from needs import DOCKER, GPU, NAMESPACES, ROOT, X86, Need, program

sys.path.append(str(Path(__file__).parents[1] / "upgrade"))

from releases import RELEASES


class Check(NamedTuple):
    name: str
    command: str
    """For a shell in the checkout."""
    minutes: int
    """Roughly, on two cores, after the checks before it."""
    needs: tuple[Need, ...] = ()


def target(name: str, minutes: int, *needs: Need) -> Check:
    return Check(name, f"make {name}", minutes, needs)


FROM_GIT = (
    'repository=$PWD folder=$(mktemp -d) && trap \'rm -rf "$folder"\' EXIT && cd "$folder" && python3 -m venv venv'
    ' && venv/bin/pip install "git+file://$repository#subdirectory=connectors"'
    " && venv/bin/python -c 'import weft_kv' && venv/bin/weft up --once"
)

CHECKS = [
    target("verify", 15),
    target("test", 50),
    target("crates", 30),
    target("versions", 8),
    Check("up", "make up ARGS=--once", 3),
    Check("up-vllm", "make up ENGINE=vllm", 10),
    target("tutorial", 10, NAMESPACES),
    target("whole", 60),
    Check("whole-sglang", "make whole ENGINE=sglang", 40),
    target("engines", 90),
    target("models", 25),
    target("twins", 60),
    Check("gpu-stand-in", "make gpu STAND_IN=1", 15),
    target("report", 20),
    target("sim", 45),
    target("crash", 15),
    target("chaos", 7, ROOT),
    *(Check(f"upgrade-{release}", f"make upgrade ARGS='--release {release}'", 40) for release in reversed(RELEASES)),
    target("placement", 5),
    target("kubernetes", 60, ROOT),
    target("containers", 20, ROOT, DOCKER),
    target("gateway", 5),
    target("console", 5),
    target("llama", 5, program("llama-server")),
    target("objects", 5, program("weed")),
    target("dynamo", 20, NAMESPACES),
    target("network", 5, ROOT),
    target("rdma", 20, X86),
    target("arm64", 30, X86),
    target("sanitize", 40),
    target("fuzz", 60),
    target("deny", 1),
    target("packages", 35),
    Check("installed-packages", "tests/packages/roots.py", 15, (ROOT, program("debootstrap"), program("bwrap"))),
    Check("install-from-git", FROM_GIT, 35),
    target("gpu", 30, GPU),
    target("measurements", 20),
    target("recipes", 5),
    target("speeds", 5),
    Check("pace", "make pace PROGRAMS=target/release-build/release", 60),
    target("bench", 45),
    target("peers", 20, X86),
    target("rivals", 90, NAMESPACES),
    Check("rivals-sglang", "make rivals ENGINE=sglang", 30, (NAMESPACES,)),
    target("soak", 126, ROOT),
]

NOT_CHECKS = {
    "part of another check": "build chart check release site wheel",
    "checks nothing": "doc fix help profile release-check",
}
"""The other targets that `make help` lists."""
