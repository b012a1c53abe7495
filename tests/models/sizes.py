"""Measures the bytes a token that a chat leaves in the cache: with the connector, and with vLLM's own offloading.

Run by `make measurements`. The tier stores vLLM's chunks as they are, so the node counts both.
"""

from processes import connector, tier

from families import WHOLE
from fleet import Fleet, ids

TURNS = (1000, 2000, 3000)
"""Tokens of the prompts."""


class Sizes(Fleet):
    def test_bytes_a_token(self):
        print("\n| tiny model of | connector | vLLM's offloading | ratio |")
        for family in (WHOLE[key] for key in ("llama", "gpt_oss", "gpt_oss_former", "gemma4", "qwen35", "nemotron_h")):
            sizes = []
            for how in (connector, tier):
                self.setUp()
                stored = self.counter("weft_node_stored_bytes_total")
                engine = self.engine(family.model, how, max_model_len=4096, **family.settings)
                for tokens in TURNS:
                    engine.ask(ids(1, tokens))
                sizes.append(stored() / TURNS[-1])
                self.assertGreater(engine.ask_anew(ids(1, TURNS[-1])).cached, 2900)
                engine.stop()
            print(f"| {family.names} | {sizes[0]:.0f} | {sizes[1]:.0f} | {sizes[0] / sizes[1]:.2f} |")
