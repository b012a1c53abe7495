"""The settings of vLLM that are part of an engine's identity: all, but those listed here. Read from vLLM 0.32 to 0.36."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping
from typing import Any, Final

from weft_kv.identity import HarmlessSettings, describe
from weft_kv.vllm.internals import devices, loaded
from weft_kv.vllm.internals.objects import Worker
from weft_kv.vllm.internals.versions import running


def _in(section: str, names: str) -> str:
    return "".join(f" {section}{name} " for name in names.split())


MODEL: Final = "*model_config."
"""Also that of a draft model."""
MEDIA: Final = f"{MODEL}multimodal_config."
CACHE: Final = "cache_config."
PARALLEL: Final = "*parallel_config."
VARIABLE: Final = "environment.VLLM_"

SINCE_48EE7D3D: Final = {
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
"""These must not change: the former digest is made without them."""

FURTHER: Final = {
    "name an image, a host or a library": (
        _in(VARIABLE, "IMAGE_TAG BUILD_* DOCKER_BUILD_CONTEXT MAIN_CUDA_VERSION *_HOST *_SO_PATH NCCL_INCLUDE_PATH PLUGINS")
        + _in(VARIABLE, "P2P_MAX_PEERS GPU_NIC_PCIE_MAPPING NIC_SELECTION_VARS HAS_FLASHINFER_CUBIN LORA_RESOLVER_*")
        + _in(PARALLEL, "nnodes")
        + "model_share_config"
    ),
    "allow or prepare what counts by its result": (
        _in(MODEL, "trust_remote_code allow_deprecated_quantization checkpoint_prepare_on_startup")
        + _in("attention_config.", "backend backend_per_kind")
        + _in(VARIABLE, "FASTSAFETENSORS_QUEUE_SIZE STRICT_QUANT_SCHEME")
        + "speculative_config.attention_backend"
    ),
    "move experts, and tokens to them": (
        _in(PARALLEL, "all2all_backend _all2all_* enable_eplb eplb_config mori_ep_v2")
        + _in("kernel_config.", "deepep_v2_*")
        + _in(VARIABLE, "DEEPEP_* MORI_* DBO_* ELASTIC_EP_DRAIN_REQUESTS")
        + "speculative_config.draft_enable_eplb"
    ),
    "choose or tune kernels, which changes only the rounding; weights that a kernel converts have another checksum": (
        _in("kernel_config.", "moe_backend linear_backend linear_backend_per_quant")
        + _in("attention_config.", "mla_prefill_backend *_for_cuda_graph *_workspace_factor")
        + _in(PARALLEL, "dcp_comm_backend enable_shm_tensor_arena")
        + _in(MEDIA, "mm_encoder_attn_backend")
        + _in(VARIABLE, "SKIP_P2P_CHECK DISABLE_PYNCCL USE_NCCL_SYMM_MEM ALLREDUCE_USE_* FLASHINFER_ALLREDUCE_BACKEND")
        + _in(VARIABLE, "USE_DIRECT_DCP_* DEEP_GEMM_WARMUP *_AOT_* ENABLE_INDUCTOR_* USE_BYTECODE_HOOK *STREAM_TOKEN_THRESHOLD")
        + _in(VARIABLE, "DISABLE_SHARED_EXPERTS_STREAM MULTI_STREAM_* CPU_ATTN_SPLIT_KV BATCH_INVARIANT MARLIN_USE_ATOMIC_ADD")
        + "speculative_config.moe_backend"
    ),
    "size buffers": _in(VARIABLE, "*_MB *_BUFFER_SIZE MSGPACK_* MAX_TOKENS_PER_EXPERT_* ROCM_SLEEP_* WEIGHT_OFFLOADING_*"),
    "decide how many tokens are guessed, and which are accepted": _in(
        "speculative_config.",
        "num_speculative_tokens* suffix_decoding_* rejection_sample_method draft_sample_method draft_temperature_scale "
        "enable_adaptive_verification use_local_argmax_reduction",
    ),
    "concern the API server and sampling": (
        _in(VARIABLE, "MAX_N_SEQUENCES MAX_COMPLETION_PROMPTS MAX_STOP_* MAX_*BAD_WORDS* ENABLE_*_API* USE_FASTOKENS GPT_OSS_*")
        + _in(VARIABLE, "SYSTEM_START_DATE *TOOL_* V1_USE_OUTLINES_CACHE *SAMPLER* DISABLE_REQUEST_ID_RANDOMIZATION")
        + _in(PARALLEL, "enable_batch_sharded_sampling")
    ),
    "only observe": _in(VARIABLE, "*DEBUG* TRACE_FUNCTION *_FOR_PROFILING *_NANS* DISABLE_LOG_LOGO KV_EVENTS_* GPU_SYNC_CHECK"),
}
"""From the recipes of vLLM (8959cf6), and the guides of llm-d (8dea0625) and Dynamo (66c76859) for prefill and decode."""

FROM_SETS: Final = """*quant_config.modules_to_not_convert *quant_config.modules_in_block_to_quantize *quant_config.ignore*
*quant_config.exclude_modules lora_config.target_modules"""
"""Lists that are only searched. vLLM makes some of them of sets, whose order differs in each process."""

HARMLESS: Final = HarmlessSettings(SINCE_48EE7D3D, FURTHER, unordered=FROM_SETS)

BATCH_INVARIANT: Final = "batch_invariant"
"""Has the settings that count only with ``VLLM_BATCH_INVARIANT``, whose users rely on the last bit."""

FIXED_ROPE: Final = frozenset({"default", "linear", "llama3", "yarn", "deepseek_yarn", "mrope", "proportional"})
"""Kinds of rotary embedding that do not depend on the context length."""


def settings_of(worker: Worker) -> dict[str, str]:
    """Return the settings that count. They are read in a rank, since models change them while they are built."""
    config = worker.vllm_config
    resolved: dict[str, object] = {"environment": loaded.variables(), **devices.settings_of(worker)}
    resolved["lora_config"] = _unusual(config.lora_config, lora_dtype=config.model_config.dtype)
    if config.speculative_config is not None and config.speculative_config.method == "ngram":
        resolved["speculative_config"] = None
    resolved["runs_remote_code"] = loaded.runs_remote_code(worker) or None
    resolved[BATCH_INVARIANT] = devices.rounding_of(worker)
    return _described(config, resolved, HARMLESS)


def former_settings_of(worker: Worker) -> dict[str, str]:
    """Return the settings that release 48ee7d3d has counted."""
    environment = {name: os.environ.get(name) for name in loaded.variables()}
    return _described(worker.vllm_config, {"environment": environment}, HarmlessSettings(SINCE_48EE7D3D))


def _unusual(section: Any, **resolved: object) -> dict[str, object]:  # noqa: ANN401 - vLLM has no types here
    """Return the settings of a section that are not its defaults, so that one with none counts as absent."""
    if section is None:
        return {}
    usual = {one.name: getattr(one.default, "default", one.default) for one in dataclasses.fields(section)} | resolved
    return {name: value for name, value in vars(section).items() if name not in usual or value != usual[name]}


def _described(config: Any, resolved: Mapping[str, object], harmless: HarmlessSettings) -> dict[str, str]:  # noqa: ANN401
    settings = describe({**vars(config), **resolved, "version": running()}, harmless)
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
