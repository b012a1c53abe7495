"""An engine with the setting `harmless` borrows the blocks of others, and harms none of them if the setting is wrong."""

import json
import re

from processes import await_that, connector, tier

from fleet import Fleet, ids
from forked import generate

NOVELTY = {"additional_config": {"novelty": 1}}


class Declarations(Fleet):
    def declared_by_doctor(self, **settings):
        """Start an engine with these settings and with what `weft doctor` prints about such an engine."""
        apart = self.engine(**settings)
        self.await_shown("doctor", '"harmless"')
        self.line = json.loads(re.search(r'"harmless": (\{.*?\})', self.weft("doctor").stdout)[1])
        apart.stop()
        return self.engine(weft={"harmless": self.line}, **settings)

    def compared(self, engine, prompt):
        """Ask, and wait until a comparison has ended."""
        verified = self.counter("weft_node_verified_tokens_total")
        response = engine.ask_anew(prompt)
        await_that("it has compared", verified)
        return response

    def borrows(self, how, model="llama"):
        one = self.engine(model, how)
        right = [one.ask(ids(seed))._replace(cached=384) for seed in (1, 2)]
        two = self.declared_by_doctor(model=model, how=how, **NOVELTY)
        # Health checks are too short for a hit, and do not count against it.
        two.call(generate, [ids("ping", 4)] * 70, tokens=1)
        self.assertEqual(self.compared(two, ids(1)).tokens, right[0].tokens)
        self.assertEqual(two.ask_anew(ids(2)), right[1])
        longer = ids(2) + ids(3, 256)
        continued = two.ask_anew(longer)._replace(cached=640)
        self.assertEqual(two.ask_anew(longer), continued)
        self.assertEqual(one.ask_anew(longer), continued._replace(cached=384), "it gets nothing of the other")
        return one, two

    def test_the_connector_borrows_and_so_does_the_version_after_it(self):
        one, two = self.borrows(connector)
        one.stop()
        right = two.ask(ids(4))._replace(cached=384)
        three = self.engine(weft={"harmless": dict.fromkeys(self.line, "1")}, additional_config={"novelty": 2})
        self.assertEqual(three.ask(ids(4)), right)

    def test_the_connector_borrows_windows(self):
        self.borrows(connector, "gpt_oss")

    def test_the_tier_borrows(self):
        self.borrows(tier)

    def test_a_false_declaration_causes_no_wrong_response(self):
        for how in (connector, tier):
            with self.subTest(how=how.__name__):
                self.setUp()
                one = self.engine("phi3_longrope", how)
                right = one.ask(ids(1))._replace(cached=384)
                two = self.declared_by_doctor(model="phi3_longrope", how=how, max_model_len=2048)
                two.ask(ids(2))
                self.assertEqual(self.compared(two, ids(1)).tokens, two.compute(ids(1)).tokens)
                self.assertIn("gives up the setting 'harmless'", two.log.read_text())
                two.ask_anew(ids(3))
                self.assertEqual(two.ask_anew(ids(3)).cached, 384, "it has a cache of its own")
                self.assertEqual([one.ask_anew(ids(1)), one.ask(ids(2)).cached], [right, 0])
                self.assertNotIn("deviates", self.weft("doctor").stdout)
                one.stop()
                two.stop()

    def test_a_difference_that_only_shows_far_into_a_prompt_harms_nobody(self):
        one = self.engine("llama_longrope", max_model_len=2048)
        system = ids("system", 128)
        old, new = (system + ids(seed, 1800) for seed in (1, 2))
        one.ask([*system, 7])
        two = self.declared_by_doctor(model="llama_longrope", max_model_len=4096)
        self.assertEqual(self.compared(two, new).cached, 128)
        self.assertEqual(one.ask_anew(new).cached, 128)
        one.ask(old)
        self.assertEqual(two.ask(old).tokens, two.compute(old).tokens)
        self.assertIn("gives up the setting 'harmless'", two.log.read_text())
