"""Engines share a block exactly if they would compute the same one."""

import os
import shutil

from processes import await_that, connector, tier

from fleet import Fleet, LoRARequest, ids, picture
from situations import Situations

# isort: split

from vllm.config import PoolerConfig


def reload(llm, folder) -> None:
    llm.collective_rpc("reload_weights", kwargs={"weights_path": str(folder)})


def train_in_place(llm) -> None:
    """As a trainer in the engine's process does, without a call that weft could see."""
    llm.llm_engine.model_executor.driver_worker.get_model().model.embed_tokens.weight.data.neg_()


class Identity(Situations, Fleet):
    def differs(self, engine, prompt, setting=None, **more):
        """Nothing is loaded that was stored so far, but the engine has a cache."""
        self.assertEqual(engine.ask_anew(prompt, **more), engine.compute(prompt, **more))
        self.assertGreater(engine.ask_anew(prompt, **more).cached, 0)
        for command in ("status", "doctor") if setting else ():
            self.await_shown(command, setting)

    def test_checkpoints_that_differ_in_one_row(self):
        self.pair({}, {"model": "llama_edited"}, "weights")

    def test_a_setting_that_weft_has_never_heard_of(self):
        self.pair({}, {"additional_config": {"novelty": 1}}, "novelty")

    def test_replicas_that_differ_harmlessly_share(self):
        harmless = {"max_num_seqs": 4, "max_num_batched_tokens": 512, "kv_cache_memory_bytes": 8 << 20, "max_model_len": 800}
        harmless |= {"seed": 7, "load_format": "safetensors", "max_logprobs": 3, "gpu_memory_utilization": 0.06}
        for model, how in (("phi3_longrope", connector), ("llava", connector), ("qwen35", connector), ("llama", tier)):
            with self.subTest(model=model):
                shutil.copytree(self.model(model), self.root / f"{model}-copy")
                one, two = self.engine(model, how), self.engine(f"{model}-copy", how, **harmless)
                prompt = picture(1) if model == "llava" else ids(1)
                one.ask(prompt)
                self.assertEqual(two.ask(prompt), one.ask(prompt))
            self.doCleanups()

    def test_an_adapter_is_shared_by_its_content_and_seen_anew_after_an_eviction(self):
        one, two = self.engine(enable_lora=True), self.engine(enable_lora=True, max_loras=2, max_lora_rank=8)
        adapter, renamed = self.publish("lora_a"), LoRARequest("other", 9, str(self.model("lora_a")))
        one.ask(ids(1), lora=adapter)
        self.assertEqual(two.ask(ids(1), lora=renamed), one.ask(ids(1), lora=adapter))
        one.ask(ids(2), lora=renamed)
        one.ask(ids(3), lora=self.publish("lora_b"))
        self.differs(two, ids(3), lora=renamed)

    def test_images_that_clients_give_the_same_name(self):
        named = {"multi_modal_uuids": {"image": ["logo"]}}
        for how in (connector, tier):
            with self.subTest(how=how.__name__):
                one, two = (self.engine("llava", how, mm_processor_cache_gb=0) for _ in range(2))
                one.ask(picture(1) | named)
                # vLLM's encoder cache has the first image under this name.
                one.ask_anew(picture(2) | named)
                self.differs(two, picture(2) | named)

    def test_reloaded_weights_share_with_an_engine_that_started_with_them(self):
        one, two = (self.engine(model, weft={"revision": "run"}) for model in ("llama", "llama_retrained"))
        one.ask(ids(1))
        stale = self.counter('weft_node_unidentified_requests_total{reason="stale_cache"}')
        one.call(reload, self.model("llama_retrained"))
        self.assertGreater(one.ask(ids(1)).cached, 0, "vLLM's own cache is stale")
        await_that("the request is counted", stale)
        self.differs(one, ids(1))
        self.assertEqual(two.ask(ids(1)), one.ask(ids(1)))

    def test_weights_that_a_trainer_changes_before_a_plain_reset(self):
        for how in (connector, tier):
            with self.subTest(how=how.__name__):
                one = self.engine(how=how)
                one.ask(ids(1))
                one.call(train_in_place)
                self.assertEqual(one.ask_anew(ids(1)), one.compute(ids(1)))

    def test_a_model_that_pools_whole_prompts_runs_without_weft(self):
        one = self.start(runner="pooling", convert="embed", pooler_config=PoolerConfig(seq_pooling_type="MEAN"))
        first, second = (one.call(lambda llm: llm.embed([{"prompt_token_ids": ids(1)}])[0].outputs.embedding) for _ in range(2))
        self.assertEqual(first, second)
        self.await_shown("status", "needs its prompts whole")

    def test_what_cannot_be_identified_is_counted_and_not_shared(self):
        reread = LoRARequest("support", 1, str(self.model("lora_a")), load_inplace=True)
        # Without AVX-512, no kernel takes weights of bfloat16, and weft can read them without its plugin.
        unplugged = {"prepare": lambda: os.environ.update(VLLM_PLUGINS=""), "dtype": "float32"}
        for reason, settings, lora in (("weights", unplugged, None), ("adapter", {"enable_lora": True}, reread)):
            with self.subTest(reason=reason):
                counted = self.counter(f'weft_node_unidentified_requests_total{{reason="{reason}"}}')
                one = self.engine(**settings)
                self.assertEqual([one.ask_anew(ids(1), lora=lora).cached for _ in range(2)], [0, 0])
                await_that("both are counted", lambda counted=counted: counted() == 2)
