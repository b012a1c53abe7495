"""The connector among several, in vLLM's `MultiConnector`. `make dynamo` has the real `NixlConnector` beside it."""

import unittest

from fixture import Fixture
from node import await_that

PROMPT = list(range(1, 400))
LOADED = len(PROMPT) // 64 * 64


class Several(Fixture):
    def among_several(self, name: str, **settings):
        settings["connectors"] = [self.node.engine(name)]
        several = {"kv_connector": "MultiConnector", "kv_role": "kv_both", "kv_connector_extra_config": settings}
        engine = self.start(several)
        halves = engine.core.scheduler.connector, engine.worker.connector.kv_connector
        await_that("both halves are attached", lambda: all(half.sub_connectors[0].attached for half in halves))
        return engine

    def test_it_loads_unless_another_connector_gets_the_prompt_from_a_prefill_engine(self):
        self.cached(self.among_several("first"), PROMPT)
        for side, loaded in (("do_remote_decode", LOADED), ("do_remote_prefill", 0)):
            engine = self.among_several(side.replace("_", "-"))
            self.assertEqual(self.cached(engine, PROMPT, extra_args={"kv_transfer_params": {side: True}}), loaded)

    def test_no_rank_keeps_a_record_of_a_load_that_has_ended(self):
        self.cached(self.among_several("first"), PROMPT)
        engine = self.among_several("second", load_policy="range_aware")
        self.assertEqual(self.cached(engine, PROMPT), LOADED)
        tables = vars(engine.worker.connector.kv_connector).items()
        self.assertFalse([name for name, table in tables if isinstance(table, dict) and table])


if __name__ == "__main__":
    unittest.main(verbosity=2)
