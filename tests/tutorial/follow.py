"""Types the commands of docs/get-started.md into a shell on each of two hosts, and compares the output: follow.py FOLDER

A host is a network namespace with a name and a home folder. In the page's output, `…` stands for any text.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/get-started.md").read_text()
STEP = re.compile(r"^```sh\n# on (\S+)\n([^`]*)```\n(?:\n```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
STEP_SECONDS = 700
END = "end of the step"
FOR_VLLM = {
    "HF_HUB_OFFLINE": "1",
    "VLLM_NO_USAGE_STATS": "1",
    "VLLM_CPU_KVCACHE_SPACE": "1",
    "VLLM_CPU_OMP_THREADS_BIND": "nobind",
    "OMP_NUM_THREADS": "1",
    "VLLM_HOST_IP": "127.0.0.1",
    "GLOO_SOCKET_IFNAME": "lo",
}
# Home folders are named by their hosts' addresses, so a copy needs no SSH.
SCP = 'scp() { cp "$1" "$2" "$HOME/../${3/://}"; }'


class Host:
    def __init__(self, name: str, address: str, folder: Path):
        self.name, self.address, self.home = name, address, folder / address
        self.home.mkdir()
        shutil.copy(next(folder.glob("*.whl")), self.home)
        packages = self.home / "packages"
        own = {"HOME": self.home, "PIP_TARGET": packages, "PYTHONPATH": packages, "PATH": f"{packages}/bin:{os.environ['PATH']}"}
        own |= {"PIP_NO_INDEX": "1", "PIP_ROOT_USER_ACTION": "ignore"}
        command = ["unshare", "--net", "--uts", "bash", "-e", "-o", "pipefail"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.shell = subprocess.Popen(command, cwd=self.home, env={**os.environ, **FOR_VLLM, **own}, **pipes)
        self.run(f"hostname {name}; ip link set lo up; {SCP}")

    def run(self, commands: str) -> str:
        signal.alarm(STEP_SECONDS)
        print(f"{commands}\necho {END}", file=self.shell.stdin, flush=True)
        output = ""
        for line in self.shell.stdout:
            output += line
            if line.endswith(f"{END}\n"):
                return output.removesuffix(f"{END}\n")
        sys.exit(f"{output}\nThis has failed on {self.name}. Logs are in {self.home}.")


def matches(expected: str, output: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, expected.split("…"))), output, re.DOTALL) is not None


def main(folder: Path):
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"This step has not ended. Logs are in {folder}."))
    first, second = (Host(name, address, folder) for name, address in re.findall(r"NAME=(\S+) ADDRESS=(\S+)", PAGE))
    first.run(f"ip link add eth0 type veth peer name eth0 netns {second.shell.pid}")
    for host in (first, second):
        host.run(f"ip address add {host.address}/24 dev eth0; ip link set eth0 up")

    steps = STEP.findall(PAGE)
    assert sum(1 + bool(expected) for *_, expected in steps) == PAGE.count("```") // 2, "a block is no step, and no step's output"
    hosts = {first.name: [first], second.name: [second], "both": [first, second]}
    for place, commands, expected in steps:
        for host in hosts[place]:
            print(f"{host.name}$ {commands}", end="", flush=True)
            output = host.run(commands)
            print(output, flush=True)
            assert not expected or matches(expected, output), f"the page says:\n{expected}"
    print(f"All {len(steps)} steps work as written.")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
