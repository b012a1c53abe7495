"""An unchanged deployment hits what the connectors of the releases have stored. Needs their commits in git's history."""

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

from processes import await_that, connector, tier
from weft_kv import _native

from fleet import Fleet, ids


def with_policy(how, settings: dict) -> dict:
    """Released connectors load nothing without it."""
    return {"kv_transfer_config": how(settings)["kv_transfer_config"] | {"kv_load_failure_policy": "recompute"}}


class Released(Fleet):
    release = "f29358a9"
    has_identities = False
    models = (("llama", connector), ("gemma3", connector), ("deepseek_v3", connector), ("qwen35", tier))

    def released(self) -> None:
        """Use the release's Python package, with today's extension module."""
        folder = self.root / f"released-{os.getpid()}"
        folder.mkdir()
        files = subprocess.check_output(
            ["git", "archive", f"{self.release}:connectors", "weft_kv"], cwd=Path(__file__).parents[2]
        )
        subprocess.run(["tar", "-x"], input=files, cwd=folder, check=True)
        for name in [name for name, module in sys.modules.items() if name.startswith("weft_kv") and module is not _native]:
            del sys.modules[name]
        sys.path.insert(0, str(folder))
        if not self.has_identities:
            os.environ["VLLM_PLUGINS"] = ""

    def test_only_an_unchanged_engine_hits(self):
        for model, how in self.models:
            with self.subTest(model):
                old = self.start(model, partial(with_policy, how), weft={"verify_share": None}, prepare=self.released)
                stored = await_that("it has stored", lambda old=old: (hit := old.ask_anew(ids(1))).cached and hit)
                self.assertEqual("weft: identity" in old.log.read_text(), self.has_identities)
                old.stop()
                self.cluster.await_listed()
                self.assertEqual(self.engine(model, how, load_format="dummy").ask(ids(1)).cached, 0)
                self.assertEqual(self.engine(model, how, node=2).ask(ids(1)), stored)
                self.assertEqual(self.engine(model, how, additional_config={"novelty": 1}).ask(ids(1)).cached, 0)
            self.doCleanups()


class WithIdentitiesAndTails(Released):
    release = "48ee7d3d"
    has_identities = True
    models = (*Released.models, ("qwen35", connector), ("gemma4", connector))


class WithWriteBacks(WithIdentitiesAndTails):
    release = "03f06e94"
