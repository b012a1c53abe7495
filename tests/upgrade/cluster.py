"""A cluster of real processes on loopback, each of whichever release a test asks for. Its configuration is written once, and never
changes."""

import http.client
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import typing

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "lab"))
from harness import waiting
from harness.ports import samples
from harness.process import Ended, Process
from harness.waiting import Failed

ROOT = pathlib.Path(__file__).resolve().parents[2]
MODEL = ROOT / "weft/assets/sim-8b"
TENANTS = ["acme", "umbrella"]
# Longest wait for anything, far longer than it takes on a busy machine.
PATIENCE = 90
# First address of each role, within the subnet, and its admin port.
PLACES = {"metadata": (10, 7401), "node": (20, 7411), "router": (30, 7421), "engine": (40, 8000)}


def await_that(what: str, probe, patience: float = PATIENCE):
    return waiting.await_that(what, probe, patience)


class Answer(typing.NamedTuple):
    """An HTTP answer. Names of headers are in lower case."""

    status: int
    text: str
    headers: dict[str, str]


def request(host: str, port: int, method: str, path: str, body=None, key: str = "") -> Answer:
    """Sends an HTTP request, with a JSON body and an API key if there are any."""
    connection = http.client.HTTPConnection(host, port, timeout=PATIENCE)
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {key}"} if key else {})
    try:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        answer = connection.getresponse()
        found = {name.lower(): value for name, value in answer.getheaders()}
        return Answer(answer.status, answer.read().decode(), found)
    finally:
        connection.close()


class Cluster:
    """Processes of one folder. They are named after their roles and numbers, such as `metadata-1`."""

    def __init__(self, folder: pathlib.Path, subnet: str, *, members: int, nodes: int, routers: int, sealed: str = ""):
        """Describes a cluster. The node `sealed` encrypts what it writes."""
        self.folder, self.subnet, self.sealed = folder, subnet, sealed
        self.members, self.nodes, self.routers = (
            [f"{role}-{number}" for number in range(1, count + 1)]
            for role, count in {"metadata": members, "node": nodes, "router": routers}.items()
        )
        self.running: dict[str, Process] = {}
        self.ports: dict[str, socket.socket] = {}
        # The node beside each engine.
        self.beside: dict[str, str] = {}
        self.operator = os.environ | {
            "HF_HUB_OFFLINE": "1",
            "WEFTADMIN_METADATA": ",".join(f"{self.ip(member)}:7400" for member in self.members),
            "WEFTADMIN_CERT": f"{folder}/certs/admin-ann.pem",
            "WEFTADMIN_KEY": f"{folder}/certs/admin-ann.key",
            "WEFTADMIN_CA": f"{folder}/certs/ca.pem",
        }

    def ip(self, name: str) -> str:
        role, _, number = name.partition("-")
        return f"{self.subnet}.{PLACES[role][0] + int(number)}"

    def log(self, name: str) -> pathlib.Path:
        return self.folder / f"logs/{name}.log"

    # --- Configuration ---

    def identities(self, weft: str) -> None:
        """Makes a CA, and a certificate for each process, valid for ten years."""
        folder = str(self.folder / "certs")
        self.run(weft, "certs", "init", "--dir", folder)
        for name in [*self.members, *self.nodes, *self.routers, "admin-ann"]:
            role, _, number = name.partition("-")
            named = number if role in ("metadata", "admin") else name
            self.run(weft, "certs", "issue", "--dir", folder, "--role", role, "--name", named, "--days", "3600")
        secrets = self.folder / "secrets"
        secrets.mkdir(mode=0o700)
        for name, secret in {"master": "5a" * 32, **{tenant: f"password of {tenant}" for tenant in TENANTS}}.items():
            (secrets / name).touch(0o600)
            (secrets / name).write_text(secret)

    def configure(self) -> None:
        """Writes the configuration file of each process but the engines."""
        (self.folder / "config").mkdir(exist_ok=True)
        (self.folder / "logs").mkdir(exist_ok=True)
        group = [f"{self.ip(member)}:7400" for member in self.members]
        for name in self.members:
            number = name.partition("-")[2]
            members = "".join(f'{at} = "{address}"\n' for at, address in enumerate(group, 1))
            text = f'member = {number}\ndata = "{self.folder}/{name}"\n'
            # Snapshots are frequent, so that each release reads those of the other. Timeouts suit a busy machine.
            text += f'{self._served(name)}snapshot = {{ entries = 100, keep = "1MiB" }}\n'
            text += f'raft = {{ heartbeat = "1s", election_min = "5s", election_max = "8s" }}\nnode_lease = "20s"\n[members]\n{members}'
            self._write(name, text)
        for name in self.nodes:
            bucket, at_rest = "bucket", ""
            if name == self.sealed:
                bucket, at_rest = "sealed-bucket", f'at_rest = {{ key_file = "{self.folder}/secrets/master" }}\n'
            users = ", ".join(f'{{ tenant = "{one}", password_file = "{self.folder}/secrets/{one}" }}' for one in TENANTS)
            text = f'name = "{name}"\nbulk = "{self.ip(name)}:7412"\nsocket = "{self.folder}/sockets/{name}"\n'
            text += f'state_dir = "{self.folder}/{name}/state"\nhost_memory = "48MiB"\nlookup_deadline = "5s"\nmetadata = {json.dumps(group)}\n'
            text += f'{at_rest}{self._served(name)}disk = {{ path = "{self.folder}/{name}/disk", size = "64MiB" }}\n'
            text += f'object = {{ url = "file://{self.folder}/{bucket}", size = "128MiB" }}\n'
            text += f'[resp]\nlisten = "{self.ip(name)}:6379"\nmemory = "8MiB"\npart = "16KiB"\nusers = [{users}]\n'
            self._write(name, text)
        for name in self.routers:
            others = [f"{self.ip(router)}:7420" for router in self.routers]
            text = f'name = "{name}"\nhttp = "{self.ip(name)}:8080"\nstate_dir = "{self.folder}/{name}"\n'
            text += f'metadata = {json.dumps(group)}\nrouters = {json.dumps(others)}\n{self._served(name)}'
            self._write(name, text + f'models = [{{ name = "sim-8b", folder = "{MODEL}" }}]\n')

    def add_engine(self, name: str, node: str, model: str, *, device_tokens: int, tokens_per_s: int) -> None:
        """Writes the configuration of an engine beside a node."""
        self.beside[name] = node
        text = f'endpoint = "{name}"\naddr = "{self.ip(name)}:8000"\nnode_socket = "{self.folder}/sockets/{node}"\n'
        text += f'model_folder = "{MODEL}"\nserved_models = ["{model}"]\nkv_bytes_per_token = 16\n'
        text += f'load_deadline = "20s"\nnode_deadline = "10s"\ndevice_tokens = {device_tokens}\n'
        self._write(name, text + f'pace = {{ prefill_tokens_per_s = {tokens_per_s} }}\n')

    def add_probe(self, name: str, node: str) -> None:
        """Writes the configuration of an engine that loads what is stored. It has room for one prompt, so that it loads each block again,
        and computes so slowly that loading is faster even on a busy machine."""
        self.add_engine(name, node, "probe", device_tokens=384, tokens_per_s=20)

    def _served(self, name: str) -> str:
        """Settings that members, nodes and routers have in common."""
        role, _, number = name.partition("-")
        port, stem = PLACES[role][1], f"{self.folder}/certs/{role}-{number if role == 'metadata' else name}"
        identity = f'{{ cert = "{stem}.pem", key = "{stem}.key", ca = "{self.folder}/certs/ca.pem" }}'
        return f'fabric = "{self.ip(name)}:{port - 1}"\nadmin = "{self.ip(name)}:{port}"\nidentity = {identity}\n'

    def _write(self, name: str, text: str) -> None:
        (self.folder / f"config/{name}.toml").write_text(text)

    # --- Processes ---

    def start(self, weft: str, *names: str, sets: tuple[str, ...] = ()) -> None:
        """Starts processes, and waits until they can be used."""
        self.launch(weft, *names, sets=sets)
        self.await_ready(*names)

    def await_ready(self, *names: str) -> None:
        """Waits until processes are ready, and until the engines have attached to their nodes."""
        for name in names:
            await_that(f"{name} is ready", lambda name=name: self._ready(name))
        for node in self.nodes:
            engines = sum(self.beside.get(engine) == node for engine in self.running)
            if node in self.running:
                attached = lambda node=node: self.metric(node, "weft_node_attached_engines")
                await_that(f"{engines} engines attach to {node}", lambda engines=engines, attached=attached: attached() == engines)

    def launch(self, weft: str, *names: str, sets: tuple[str, ...] = ()) -> None:
        """Starts processes."""
        for name in names:
            role = {"engine": "engine-sim"}.get(role := name.partition("-")[0], role)
            # A router takes its port as standard input, so that clients who connect while it restarts wait.
            if role == "router" and name not in self.ports:
                self.ports[name] = socket.create_server((self.ip(name), 8080), backlog=1024)
            command = [weft, role, "--config", self.folder / f"config/{name}.toml", *(f"--set={one}" for one in sets)]
            self.running[name] = Process(command, self.log(name), self.operator, self.ports.get(name))

    def _ready(self, name: str) -> bool:
        self.running[name].check()
        answer = self.get(name, "/health" if name.startswith("engine") else "/ready")
        if answer.status != 200:
            raise Failed(f"{answer.status} {answer.text.strip()}")
        return True

    def stop(self, *names: str) -> None:
        """Ends processes as a supervisor does, and waits for them."""
        for name in names:
            self.running[name].send_signal(signal.SIGTERM)
        for name in names:
            if code := self.running.pop(name).wait(PATIENCE):
                raise Failed(f"{name} ends with exit code {code} after SIGTERM")

    def kill(self) -> None:
        """Kills whatever runs."""
        for process in self.running.values():
            process.send_signal(signal.SIGKILL)
        for process in self.running.values():
            process.wait()
        for port in self.ports.values():
            port.close()
        self.running.clear()
        self.ports.clear()

    # --- Questions ---

    def get(self, name: str, path: str) -> Answer:
        """Asks an admin port, or an engine."""
        return request(self.ip(name), PLACES[name.partition("-")[0]][1], "GET", path)

    def metric(self, name: str, series: str) -> float:
        """Value of a series, by its name and labels as printed."""
        values = samples(self.get(name, "/metrics").text, series)
        if not values:
            raise Failed(f"{name} has no metric {series}")
        return values[0]

    def call(self, weft: str, *args: str) -> subprocess.CompletedProcess:
        """Runs an operator's command."""
        return subprocess.run([weft, *args], env=self.operator, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE)

    def run(self, weft: str, *args: str) -> str:
        """Runs an operator's command that has to succeed, and returns what it prints."""
        done = self.call(weft, *args)
        if done.returncode:
            raise Failed(f"`weft {' '.join(args)}` exits with {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def json(self, weft: str, *args: str):
        """Like `run`, with `--json`."""
        return json.loads(self.run(weft, *args, "--json"))
