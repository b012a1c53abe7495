"""The settings of vLLM that are part of an engine's identity: all, but those listed here. Read from vLLM 0.32 to 0.36."""

from __future__ import annotations

import os
from typing import Any, Final

from vllm import envs

from weft_kv.identity import HarmlessSettings, describe
from weft_kv.vllm.versions import running


def _in(section: str, names: str) -> str:
    return "".join(f" {section}{name} " for name in names.split())


MODEL: Final = "*model_config."
"""Also that of a draft model."""
MEDIA: Final = f"{MODEL}multimodal_config."
CACHE: Final = "cache_config."
PARALLEL: Final = "*parallel_config."
VARIABLE: Final = "environment.VLLM_"

HARMLESS: Final = HarmlessSettings(
    {
        "say where weights come from, and how they are read; their checksum counts": (
            _in(MODEL, "model model_weights revision hf_config_path config_format hf_token _hf_config_revision")
            + _in("*.", "_name_or_path name_or_path _commit_hash transformers_version")
            + _in("*load_config.", "load_format download_dir *safetensors_* model_loader_extra_config device ignore_patterns")
            + _in("*load_config.", "use_tqdm_on_load pt_load_map_location release_weight_page_cache")
            + _in(PARALLEL, "max_parallel_loading_workers enable_ep_weight_filter worker_extension_cls")
            + "speculative_config.model speculative_config.revision weight_transfer_config lora_config.default_mm_loras"
        ),
        "are resolved into other settings, which count": (
            _in(MODEL, "hf_overrides hf_text_config runner convert config_updated _model_info _supports_multimodal_inputs_cache")
            + _in(CACHE, "user_specified_block_size _*_resolved effective_attention_block_size")
            + "speculative_config.target_*_config"
        ),
        "count where they change the rotary embedding: see _context_length": "*max_model_len",
        "turn text into tokens, which are hashed": (
            _in(MODEL, "tokenizer tokenizer_mode tokenizer_revision skip_tokenizer_init renderer_num_workers io_processor_plugin")
            + _in(MEDIA, "interleave_mm_strings")
        ),
        "only choose the next token": (
            _in(MODEL, "seed generation_config override_generation_config logits_processors max_logprobs logprobs_mode")
            + _in(MODEL, "return_sampling_mask use_fp64_gumbel masked_token_ids")
            + "structured_outputs_config reasoning_config watermark_config speculative_config.prompt_lookup_*"
        ),
        "decide which requests are accepted": (
            _in(MODEL, "served_model_name allowed_local_media_path allowed_media_domains enable_prompt_embeds")
            + _in(MEDIA, "limit_per_prompt enable_mm_embeds")
            + _in(VARIABLE, "ALLOW_*")
        ),
        "make batches and compile them, which changes only the rounding": (
            "scheduler_config compilation_config optimization_level performance_mode *.enforce_eager"
            + _in(MODEL, "disable_cascade_attn")
            + _in("kernel_config.", "ir_op_priority enable_*_autotune enable_*_warmup")
            + _in(PARALLEL, "enable_dbo dbo_* ubatch_size disable_custom_all_reduce disable_nccl_for_dp_synchronization")
            + _in(VARIABLE, "*COMPILE* *CUDAGRAPH*")
        ),
        "size and manage memory": (
            _in(CACHE, "gpu_memory_utilization *num_*blocks* kv_cache_memory_bytes kv_cache_size_tokens kv_cache_max_concurrency")
            + _in(CACHE, "enable_extensible_kv_cache kv_offloading_*")
            + _in(MODEL, "enable_sleep_mode sleep_* enable_cumem_allocator enable_nccl_comm_suspend")
            + _in(MEDIA, "skip_mm_profiling mm_tensor_ipc mm_ipc_gpu_memory_gb")
            + _in("lora_config.", "max_loras max_cpu_loras max_lora_rank")
            + "offload_config"
        ),
        "configure the engine's own caches": (
            _in(CACHE, "enable_prefix_caching prefix_caching_hash_algo prefix_cache_retention_interval")
            + _in(MEDIA, "mm_processor_cache_* mm_shm_cache_* mm_hasher_algorithm")
            + "kv_transfer_config kv_events_config ec_*_config"
        ),
        "arrange the cache in memory; where that changes a block, the contract has it": (
            _in(CACHE, "kv_cache_layout") + _in(VARIABLE, "KV_CACHE_LAYOUT")
        ),
        "place and connect processes": (
            _in(PARALLEL, "*data_parallel_* dp_sync_interval rank node_rank master_* _coord_store_port _api_process_*")
            + _in(PARALLEL, "distributed_executor_backend ray_* placement_group *numa_bind* assigned_physical_gpu_ids")
            + _in(PARALLEL, "*timeout_seconds *fault_tolerance*")
            + _in(VARIABLE, "DP_* RAY_* NIXL_* MOONCAKE_* *_PORT *_IP *TIMEOUT* CPU_OMP_THREADS_BIND CPU_NUM_OF_RESERVED_CPU")
            + "instance_id device_config.device shutdown_timeout"
        ),
        "only observe": (
            "observability_config logging_config profiler_config watchdog_config"
            + _in(VARIABLE, "*LOGGING* LOG_* USAGE_SOURCE PROCESS_NAME_PREFIX")
        ),
    }
)

FIXED_ROPE: Final = frozenset({"default", "linear", "llama3", "yarn", "deepseek_yarn", "mrope", "proportional"})
"""Kinds of rotary embedding that do not depend on the context length."""


def settings_of(worker: Any) -> dict[str, str]:  # noqa: ANN401 - vLLM has no types here
    """Return the settings that count. They are read in a rank, since models change them while they are built."""
    config = worker.vllm_config
    # vLLM's compile factors are all of its variables but those that it knows to be harmless.
    environment = {name: os.environ.get(name) for name in envs.compile_factors() if name.startswith("VLLM_")}
    settings = describe(vars(config) | {"environment": environment, "version": running()}, HARMLESS)
    if config.load_config.load_format == "dummy":
        # The checksum differs, too. This tells operators why.
        settings["load_config.load_format"] = "dummy"
    if length := _context_length(config.model_config.max_model_len, settings):
        settings["model_config.max_model_len"] = length
    return settings


def _context_length(length: int, settings: dict[str, str]) -> str:
    """Describe the context length as far as the rotary embedding depends on it."""
    kinds = {value for name, value in settings.items() if name.endswith(".rope_type")} - FIXED_ROPE
    limits = {int(float(value)) for name, value in settings.items() if name.endswith(".original_max_position_embeddings")}
    if kinds == {"longrope"} and limits:
        return ", ".join(f"{'above' if length > limit else 'at most'} {limit}" for limit in sorted(limits))
    return str(length) if kinds else ""
