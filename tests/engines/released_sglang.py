"""A real SGLang hits what it has stored with the connectors of earlier releases.

Those do not work with SGLang 1.0.2, so `make engines` runs this apart from the other tests, with 1.0.1.
"""

import shutil
import subprocess
import unittest
from functools import partial

from weft_kv import _native

import sglang_changes
import tiny_model
from processes import HERE
from sglang_fixture import HIT, SglangFixture, prompt


class Upgrade(SglangFixture, unittest.TestCase):
    release = "f29358a9"
    has_identities = False
    model = {"layers": 3, "window": 64, "family": "mellum"}  # noqa: RUF012

    def test_an_unchanged_engine_hits_what_the_release_stored_and_dummy_weights_do_not(self):
        files = subprocess.check_output(["git", "archive", self.release, "connectors/weft_kv"], cwd=HERE.parents[1])
        subprocess.run(["tar", "x", "-C", self.root], input=files, check=True)
        shutil.copy(_native.__file__, self.root / "connectors/weft_kv")
        old = self.engine(changes=[partial(sglang_changes.use_connector, self.root / "connectors")], tp_size=2)
        text = prompt()
        expected = self.ask(old, text)[1]
        self.assertEqual("weft: identity" in old.log.read_text(), self.has_identities)
        old.stop()
        dummy = self.engine(load_format="dummy", tp_size=2)
        self.assertEqual(self.ask(dummy, text)[0], 0)
        dummy.stop()
        new = self.engine(tp_size=2)
        self.assertEqual(self.ask(new, text), (HIT, expected))
        tiny_model.make(self.root / "retrained", seed=1, **self.model)
        new.update_from_disk(self.root / "retrained")
        self.assertEqual(self.ask(new, text)[0], 0)


class UpgradeWithIdentities(Upgrade):
    release = "48ee7d3d"
    has_identities = True


class UpgradeWithHealing(UpgradeWithIdentities):
    release = "03f06e94"
