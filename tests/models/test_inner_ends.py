"""Hits that end inside a block, with a whole recurrent engine: the same tokens as after a hit in its own cache."""

import json

from processes import await_that

from fleet import Fleet, ids
from forked import block_tokens

UNIT = 16


class InnerEnds(Fleet):
    def member(self, **more):
        return self.engine("qwen35", prefix_match_unit=UNIT, block_size=128, **more)

    def test_the_turns_of_a_chat_hit_from_memory_and_at_a_peer(self):
        one, two = self.member(), self.member(node=2)
        self.assertGreaterEqual(one.call(block_tokens), 4 * UNIT)
        # Within the first block, within a later one, twice within the same, and just after the end of one.
        lengths = [90, 300, 340, 385, 700]
        own = [one.ask(ids(1, length), salt="own") for length in lengths]
        self.assertEqual([turn.cached for turn in own], [0, *((length - 1) // UNIT * UNIT for length in lengths[:-1])])
        self.assertEqual([one.ask_anew(ids(1, length)) for length in lengths], own)

        await_that("the index has it", lambda: self.indexed(ids(1, 700)) >= 640)
        self.assertEqual(two.ask(ids(1, 900)), one.ask(ids(1, 900), salt="own"))

    def test_a_prompt_that_differs_within_the_last_unit_does_not_hit_there(self):
        engine = self.member()
        engine.ask(ids(1, 300))
        other = [*ids(1, 287), 5, *ids(2, 50)]
        self.assertLess(engine.ask_anew(other).cached, 288)
        self.assertEqual(engine.ask_anew(ids(1, 288) + ids(2, 50)).cached, 288)

    def test_a_chat_hits_from_the_drive_of_a_restarted_node(self):
        self.cluster.configure(2, f'[disk]\npath = "{self.root}/disk"\nsize = "256MiB"')
        engine = self.member(node=2)
        engine.ask(ids(1, 300))
        own = [engine.ask(ids(1, length), salt="own") for length in (300, 500)][-1]
        engine.stop()
        self.cluster.stop_node(2)
        self.cluster.start_again(2)
        loaded = self.cluster.metric(2, 'weft_node_loaded_blocks_total{source="disk"')
        self.assertEqual(self.member(node=2).ask(ids(1, 500)), own)
        self.assertGreater(self.cluster.metric(2, 'weft_node_loaded_blocks_total{source="disk"'), loaded)

    def test_commands_reach_a_prompt_that_fills_no_block(self):
        engine, prompt = self.member(), ids(1, 90)
        engine.ask(prompt)
        self.assertEqual(engine.ask_anew(prompt).cached, 80)
        self.assertEqual(self.weft("tenant", "add", "demo", "--unsalted").returncode, 0)
        self.about("lookup", prompt)
        pin = json.loads(self.about("pin", prompt, "--tenant", "demo", "--for", "1h", "--json"))
        self.member(node=2)
        self.assertIn("node-2 has", self.about("push", prompt + ids(2, 100), "--to", "node-2"))
        self.about("clear", prompt, "--yes")
        self.assertEqual(engine.ask_anew(prompt).cached, 80, "it is pinned")
        self.assertEqual(self.weft("unpin", str(pin["lease"]), "--yes").returncode, 0)
        self.about("clear", prompt, "--yes")
        self.assertEqual(engine.ask_anew(prompt).cached, 0)
