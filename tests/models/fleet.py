"""What the tests here have in common: a cluster of two nodes, tiny models, and engines that are attached to the nodes."""

import itertools
import json
import os
import random
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from forked import Engine, Replica, await_attached

# isort: split

from PIL import Image
from processes import Cluster, await_that, connector
from vllm.lora.request import LoRARequest

import tiny_models

NUMBERS = itertools.count()


def ids(seed, count: int = 400) -> list[int]:
    return random.Random(seed).choices(range(10, 260), k=count)


def picture(seed) -> dict:
    image = Image.frombytes("RGB", (64, 64), random.Random(seed).randbytes(64 * 64 * 3))
    return {"prompt": "Look at this: <image> What does it show? " + "Be brief. " * 6, "multi_modal_data": {"image": image}}


class Fleet(unittest.TestCase):
    """The engines of each test serve a model under a name of its own."""

    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = Cluster(os.environ["WEFT"], cls.root / "cluster")
        cls.addClassCleanup(cls.cluster.stop)

    def setUp(self):
        self.name = f"model-{next(NUMBERS)}"

    def skipTest(self, reason):  # noqa: N802
        """Skip, with a note for tests/skips/report.sh."""
        with Path(os.environ.get("SKIPS", os.devnull)).open("a") as skips:
            print(self.id(), reason, file=skips)
        super().skipTest(reason)

    def model(self, name: str) -> Path:
        if not (self.root / name).exists():
            tiny_models.make(name, self.root / name)
        return self.root / name

    def start(self, model="llama", how=connector, node=1, weft=None, **settings) -> Engine:
        """Start an engine, without waiting for it. ``weft``: settings of the connector."""
        # Of equal groups, `weft doctor` takes the first by name for the usual one.
        name = f"real-{next(NUMBERS):04}"
        ours = self.cluster.engine(node, name) | {"model": self.name, "deadline": 30.0, "load_deadline": 30.0}
        ours = {key: value for key, value in (ours | (weft or {})).items() if value is not None}
        kind = Replica if "variables" in settings else Engine
        engine = kind(self.model(model), self.root / f"{name}.log", served_model_name=self.name, **how(ours), **settings)
        engine.name = name
        self.addCleanup(engine.stop)
        return engine

    def engine(self, *args, **settings) -> Engine:
        return self.attached(self.start(*args, **settings))

    def attached(self, engine: Engine) -> Engine:
        engine.call(await_attached)
        return engine

    def publish(self, adapter: str, number: int = 1) -> LoRARequest:
        """Write an adapter's files to the one folder from which engines load it."""
        folder = self.root / f"{self.name}-adapter"
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(self.model(adapter), folder)
        return LoRARequest("support", number, str(folder))

    def weft(self, *args: str, text: str = "") -> subprocess.CompletedProcess:
        command = [self.cluster.weft, *args, "--state", str(self.cluster.state)]
        return subprocess.run(command, input=text, capture_output=True, text=True)

    def about(self, command: str, prompt: list[int], *args: str) -> str:
        done = self.weft(command, "--model", self.name, "--tokens", "-", *args, text=json.dumps(prompt))
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def indexed(self, prompt: list[int]) -> int:
        """Return the usable tokens of a prompt that the cluster's index knows."""
        prefixes = json.loads(self.about("lookup", prompt, "--json"))["prefixes"]
        return max((holder["tokens"] for prefix in prefixes for holder in prefix["holders"]), default=0)

    def counter(self, metric: str):
        """Return a function for the growth of a metric of the first node."""
        before = self.cluster.metric(1, metric)
        return lambda: self.cluster.metric(1, metric) - before

    def await_shown(self, command: str, text: str) -> None:
        await_that(f"weft {command} shows '{text}'", lambda: text in self.weft(command).stdout)
