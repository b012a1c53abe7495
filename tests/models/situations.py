"""Situations in which KV differs although tokens and names are the same. Each ends with ``self.differs``.

``test_identity`` expects that nothing is loaded in them, and ``test_verification`` that they are found without an identity.
"""

from processes import connector, tier

from fleet import ids, picture

SCALED = {"rope_parameters": {"rope_type": "linear", "factor": 2.0, "rope_theta": 10000.0}}


class Situations:
    def pair(self, first: dict, second: dict, setting: str, prompt=None, **both):
        """Two engines differ in a setting."""
        prompt = prompt or ids(1)
        one, two = self.engine(**both | first), self.engine(**both | second)
        one.ask(prompt)
        self.differs(two, prompt, setting=setting)

    def test_dummy_weights(self):
        self.pair({"load_format": "dummy"}, {}, "load_format")

    def test_a_context_length_that_changes_the_rotary_embedding(self):
        self.pair({"max_model_len": 1024}, {"max_model_len": 2048}, "max_model_len", model="phi3_longrope")

    def test_settings_of_the_image_processor(self):
        self.pair({}, {"mm_processor_kwargs": {"do_normalize": False}}, "do_normalize", picture(1), model="llava")

    def test_overrides_with_the_tier(self):
        self.pair({}, {"hf_overrides": SCALED}, "rope_parameters", how=tier)

    def test_images_that_vllm_names_by_a_counter(self):
        one, two = (self.engine("llava", enable_prefix_caching=False, mm_processor_cache_gb=0) for _ in range(2))
        one.ask(picture(1))
        self.differs(two, picture(2))

    def test_the_files_of_an_adapter_are_replaced_while_it_serves(self):
        one = self.engine(enable_lora=True)
        one.ask(ids(1), lora=self.publish("lora_a"))
        retrained = self.publish("lora_b")
        one.ask(ids(2), lora=retrained)
        self.differs(self.engine(enable_lora=True), ids(2), lora=retrained)

    def test_an_adapter_is_reloaded_while_vllm_has_its_old_blocks(self):
        one = self.engine("llama", connector, enable_lora=True)
        one.ask(ids(1), lora=self.publish("lora_a"))
        one.call(lambda llm: llm.llm_engine.remove_lora(1))
        retrained = self.publish("lora_b", 2)
        self.assertGreater(one.ask(ids(1), lora=retrained).cached, 0, "vLLM's own cache is stale")
        self.differs(one, ids(1), lora=retrained)

    def test_an_adapter_is_retrained_between_two_starts_with_the_tier(self):
        self.engine(how=tier, enable_lora=True).ask(ids(1), lora=self.publish("lora_a"))
        self.differs(self.engine(how=tier, enable_lora=True), ids(1), lora=self.publish("lora_b"))
