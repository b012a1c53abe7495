"""Equal engines share blocks, however their settings are spelt, and wherever they run."""

import os
from unittest import mock

from processes import connector, tier

from fleet import Fleet, ids
from forked import scheduler

# isort: split

import torch


def pod(number: int) -> dict:
    address = f"127.0.9.{number}"
    of_vllm = {"VLLM_HOST_IP": address, "VLLM_NIXL_SIDE_CHANNEL_HOST": address, "VLLM_IMAGE_TAG": f"build-{number}"}
    return {"HOSTNAME": f"pod-{number}", "POD_IP": address, "PYTHONHASHSEED": str(number)} | of_vllm


def sleep(llm) -> None:
    llm.sleep(level=1)
    llm.wake_up()


def pause(llm) -> None:
    core = llm.llm_engine.engine_core.engine_core
    core.pause_scheduler(mode="abort", clear_cache=True)
    core.resume_scheduler()


def selecting(backend: str):
    """vLLM has one backend for CPUs. On GPUs it selects one by the device."""
    return lambda: mock.patch("weft_kv.vllm.internals.devices._backends", lambda _: {backend}).start()


class Sharing(Fleet):
    def shares(self, one, two, seed=1):
        one.ask(ids(seed))
        self.cluster.await_listed()
        self.assertEqual(two.ask(ids(seed)), one.ask(ids(seed)))

    def replicas(self, model: str):
        spelt_out = {"VLLM_USE_DEEP_GEMM": "1", "VLLM_DISABLE_COMPILE_CACHE": "0", "HOME": str(self.root)}
        one = self.start(model, variables=pod(1))
        two = self.start(model, node=2, variables=pod(2) | spelt_out, trust_remote_code=True, kv_cache_dtype="auto")
        return self.attached(one), self.attached(two)

    def test_a_consumer_loads_and_stores_nothing(self):
        def consumer(settings: dict) -> dict:
            return {"kv_transfer_config": connector(settings)["kv_transfer_config"] | {"kv_role": "kv_consumer"}}

        canary, other = self.engine(how=consumer), self.engine()
        stored = self.cluster.metric(1, "weft_node_stored_blocks_total")
        self.assertEqual([canary.ask_anew(ids(2)).cached for _ in range(2)], [0, 0])
        self.assertEqual(self.cluster.metric(1, "weft_node_stored_blocks_total"), stored)
        self.shares(other, canary)

    def test_replicas_in_pods_of_their_own(self):
        self.shares(*self.replicas("llama"))

    def test_replicas_of_a_quantised_model_in_pods_of_their_own(self):
        one, two = self.replicas("llama_awq")
        self.assertNotEqual(self.cache_id(one), 0)
        self.assertEqual(self.cache_id(one), self.cache_id(two, node=2))
        if not hasattr(torch.ops._C, "cpu_gemm_wna16"):  # noqa: SLF001
            self.skipTest("only the caches' IDs were compared: without AVX-512, vLLM 0.32 loads an AWQ model, but cannot run it")
        self.shares(one, two)

    def test_prefill_and_decode_engines_and_one_that_allows_adapters(self):
        prefill = self.start(all2all_backend="deepep_high_throughput", max_num_batched_tokens=1024)
        decode = self.start(all2all_backend="deepep_low_latency", enable_lora=True, max_lora_rank=32)
        self.shares(self.attached(prefill), self.attached(decode))

    def test_a_sleep_or_a_pause_keeps_the_cache_and_a_request_to_clear_it_does_not(self):
        for how in (connector, tier):
            with self.subTest(how=how.__name__):
                one = self.engine(how=how)
                right = one.ask(ids(1))._replace(cached=384)
                for rest in (sleep, pause):
                    one.call(rest)
                    self.assertEqual(one.ask(ids(1)), right)
                one.call(lambda llm: scheduler(llm).reset_prefix_cache(reset_connector=True))
                self.assertEqual(one.ask(ids(1)).cached, 0)

    def test_engines_with_other_attention_backends_stay_apart(self):
        one, two = (self.engine(prepare=selecting(backend)) for backend in ("FLASH_ATTN", "FLASHINFER"))
        one.ask(ids(1))
        self.assertEqual(two.ask(ids(1)).cached, 0)
        self.await_shown("doctor", "attention_backends")
        self.assertNotEqual(*(self.cache_id(engine) for engine in (one, two)))

    def test_a_batch_invariant_engine_shares_only_with_those_that_round_alike(self):
        def invariant(**settings):
            return self.engine(prepare=lambda: os.environ.update(VLLM_BATCH_INVARIANT="1"), **settings)

        # On a CPU such an engine starts, but cannot compute.
        engines = invariant(), invariant(max_num_seqs=4), invariant(optimization_level=0), self.engine()
        one, alike, *others = map(self.cache_id, engines)
        self.assertEqual(one, alike)
        self.assertNotIn(one, others)

    def cache_id(self, engine, node=1) -> float:
        return self.cluster.metric(node, f'weft_node_engine_cache_id{{engine="{engine.name}",model="{self.name}"}}')

    def test_doctor_notices_equal_weights_under_other_names(self):
        self.engine()
        self.name = "alias"
        self.engine()
        self.await_shown("doctor", "have equal weights")
        self.assertIn('"model": "alias"', self.weft("doctor").stdout)
