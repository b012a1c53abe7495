"""The settings of an SGLang engine that its KV may depend on: all of them, except those that are listed here."""

from __future__ import annotations

import os
from typing import Any, Final

import sglang
import torch
from sglang.srt.environ import envs
from sglang.srt.runtime_context import get_context

from weft_kv.identity import HarmlessSettings, describe

ARGUMENTS: Final = {
    "where the weights are and how they are read: the checksum covers the result": """
        model_path revision download_dir load_format model_checksum delete_ckpt_after_loading weight_version weight_loader_*
        remote_instance_weight_loader_* modelexpress_config weight_cache_* startup_weight_load_mode
        speculative_draft_model_path speculative_draft_model_revision""",
    "the model's resolved configuration has the result": "json_model_override_args",
    "limits the length of requests; what rotary embeddings take from it counts": "context_length allow_auto_truncate",
    "where processes run, and how they reach each other": """
        host port *_port dist_init_addr dist_timeout node_rank base_gpu_id gpu_id gpu_id_step numa_node *_ib_device use_ray
        dp_size load_balance_method encoder_urls encoder_register_urls disaggregation_* num_reserved_decode_tokens""",
    "concerns the API server": """
        served_model_name api_key admin_api_key ssl_* enable_ssl_refresh fastapi_root_path grpc_* smg_* sidecar sidecar_args
        enable_http* http2_* enable_response_store file_storage_path enable_cache_report return_input_ids return_output_ids
        stream_interval stream_response_* incremental_streaming_output batch_notify_size skip_server_warmup warmups tool_server
        allowed_media_domains allow_private_media_hosts allowed_local_media_paths allow_local_media_files media_url_*
        limit_mm_data_per_request *_worker_num""",
    "decides which tokens there are, and names of pages cover these": """
        tokenizer_* skip_tokenizer_init *_tokenizer_batch_* *dynamic_batch_tokenizer* chat_template hf_chat_template_name
        completion_template trust_request_chat_template default_chat_template_kwargs reasoning_parser tool_call_parser
        random_seed sampling_* preferred_sampling_params grammar_backend constrained_json_* enable_custom_logit_processor
        enable_watermark watermark_* speculative_ngram_* speculative_accept_threshold_*""",
    "decides when and with which others a request is computed": """
        max_running_requests* _max_running_requests_* max_queued_requests chunked_prefill_size enable_dynamic_chunking
        max_prefill_tokens prefill_max_requests prefill_decode_interval* schedule_* scheduler_recv_interval *priority*
        retraction_policy disable_overlap_schedule num_continuous_decode_steps enable_mixed_chunk *prefill_delayer*
        min_free_slots_delay pp_max_micro_batch_size pp_async_batch_depth sleep_on_idle shortest_prefill_* *uniboost*""",
    "replays the same kernels": "cuda_graph_* disable_*cuda_graph disable_cuda_graph_padding torch_compile_max_bs",
    "decides how much is cached, and where": """
        mem_fraction_static max_total_tokens *swa_full_tokens_ratio* max_mamba_cache_size mamba_full_memory_ratio
        *radix_eviction_policy* disable_radix_cache enable_hierarchical_cache hicache_ratio hicache_size hicache_host_memory_*
        hicache_write_policy hicache_io_backend hicache_storage_backend* hicache_storage_prefetch_* enable_memory_saver
        enable_*weights_cpu_backup mm_preprocess_cache_size_mb""",
    "decides which adapters are loaded: each has its own checksum": """
        lora_paths max_lora_rank max_*_loras max_loras_per_batch *lora_eviction_policy lora_drain_wait_threshold""",
    "only observes": """
        log_* decode_log_interval uvicorn_* crash_dump_folder *_metrics bucket_* *_buckets kv_events_config load_publish_endpoint
        load_snapshot_* enable_trace trace_modules otlp_* enable_request_time_stats_logging show_time_cost stat_loggers gc_*
        *watchdog_timeout custom_sigquit_handler *_metrics_* extra_metric_labels""",
}

MODEL: Final = {
    "where the weights are, and what saved them": """
        models.?.model_path models.?.model_weights models.?.revision models.*._name_or_path models.*._commit_hash
        models.*.transformers_version""",
    "the rest of the configuration has the result": "models.?.model_override_args",
    "rotary_positions has what the model takes from it": "models.*.context_len",
    "concerns sampling": "models.?.hf_generation_config models.?.sampling_defaults models.?.hf_eos_token_id models.?.*think_*",
}

ENVIRONMENT: Final = {
    "names a place, a process or a credential": """
        env.*_DIR env.*_PORT env.*_PORT_* env.*_IP env.*_HOST env.*_HOSTNAME env.*_API_KEY env.SGLANG_RUN_ID env.SGLANG_DP_RANK
        env.SGLANG_IS_FIRST_RANK_ON_NODE env.SGLANG_BLOCK_NONZERO_RANK_CHILDREN env.SGLANG_CPU_OMP_THREADS_BIND
        env.SGLANG_SET_CPU_AFFINITY env.*_NUMA_* env.SGLANG_DISAGGREGATION_* env.MOONCAKE_*""",
    "limits a wait, a length or a cache": "env.*_TIMEOUT* env.*_CACHE_SIZE_MB env.SGLANG_ALLOW_OVERWRITE_LONGER_CONTEXT_LEN",
    "concerns downloads": "env.HF_* env.SGLANG_USE_MODELSCOPE",
    "concerns logs and probes": "env.SGLANG_LOG_* env.SGLANG_LOGGING_* env.SGLANG_OTLP_* env.*_METRICS_* env.*_HEALTH_*",
}

FORMERLY_HARMLESS: Final = HarmlessSettings(ARGUMENTS, MODEL, ENVIRONMENT)
"""Those of release 48ee7d3d. They must not change: the former digest is made without them."""

FURTHER: Final = {
    "allow or prepare what counts by its result": """
        trust_remote_code checkpoint_prepare_on_startup checkpoint_engine_wait_weights_before_ready model_loader_extra_config
        enable_lora enable_lora_overlap_loading lora_backend max_lora_chunk_size lora_strict_loading""",
    "move experts, and tokens to them": """
        moe_a2a_backend deepep_mode deepep_v2_mode deepep_config enable_eplb eplb_* ep_dispatch_algorithm expert_distribution_*
        expert_balancedness_report_mode speculative_moe_a2a_backend env.SGLANG_DEEPEP_NUM_* env.SGLANG_DEEPEP_*_SMS""",
    "choose or tune kernels, which changes only the rounding; weights that a kernel converts have another checksum": """
        *moe_runner_backend* *gemm_runner_backend bf16_gemm_backend mm_attention_backend triton_attention_* enable_torch_compile*
        disable_flashinfer_autotune flashinfer_autotune_skip_ops enable_two_batch_overlap enable_single_batch_overlap tbo_*
        enable_p2p_check pre_warm_nccl disable_custom_all_reduce enable_mscclpp enable_nccl_nvls enable_*symm_mem
        *allreduce_fusion* enable_cudagraph_gc env.SGLANG_ENABLE_JIT_DEEPGEMM env.SGLANG_JIT_DEEPGEMM_* env.*_TORCH_COMPILE
        env.SGLANG_ENABLE_SPEC_V2 mm_feature_transport env.SGLANG_USE_CUDA_IPC_TRANSPORT""",
    "decide how many tokens are guessed, and which are accepted": """
        speculative_num_steps speculative_num_draft_tokens speculative_eagle_topk speculative_adaptive* speculative_use_*""",
    "are weft's own, for its linker": "unified_cache_external_linker_config.linker_extra_config*",
    "size, schedule or serve, since SGLang 1.0.2": """
        hicache_mamba_size mm_decode_slots mm_feature_shm_budget_mb mm_preprocess_cache_admission max_mm_patch_tokens_per_request
        max_prefill_mm_patch_tokens prefill_chunk_share_min_tokens plaintext_listener_routes activation_monitor_publish_endpoint
        env.SGLANG_ENABLE_PREFILL_KV_BACKOFF""",
    "name an image": "env.SGLANG_VERSION env.SGLANG_IMAGE_TAG env.SGLANG_BUILD_*",
    "only observe": "debug_* enable_profile_cuda_graph enable_layerwise_nvtx_marker spec_trace_dir kv_canary*",
}
"""From SGLang's cookbook (7b5bd9c), and llm-d's guide for prefill and decode (be6a83c3)."""

HARMLESS: Final = HarmlessSettings(
    ARGUMENTS, MODEL, ENVIRONMENT, FURTHER, {"counts as runs_remote_code": "models.?.trust_remote_code"}
)


def settings_of(runners: list[Any]) -> dict[str, str]:
    """Return the settings that count in this rank. ``runners``: those of the model and of its draft models."""
    environment = {name: _resolved(name, text) for name, text in _variables().items()}
    modules = {type(layer).__module__ for runner in runners for layer in runner.model.modules()}
    is_remote = any(name.startswith("transformers_modules") for name in modules)
    return describe(_configuration(runners) | {"env": environment, "runs_remote_code": is_remote or None}, HARMLESS)


def former_settings_of(runners: list[Any]) -> dict[str, str]:
    """Return the settings that release 48ee7d3d has counted."""
    return describe(_configuration(runners) | {"env": _variables()}, FORMERLY_HARMLESS)


def device() -> dict[str, str]:
    """Return the kind of device, which decides what KV of less than 16 bits means."""
    if not torch.cuda.is_available():
        return {"device_kind": "no GPU"}
    major, minor = torch.cuda.get_device_capability()
    return {"device_kind": f"{'rocm' if torch.version.hip else 'cuda'} {major}.{minor}"}


def _configuration(runners: list[Any]) -> dict[str, object]:
    layers = [layer for runner in runners for layer in runner.model.modules()]
    return {
        **get_context().resolved_server_args_dict(),
        "sglang": sglang.__version__,
        "models": [runner.model_config for runner in runners],
        # Some models scale their rotary embedding by the length of the context.
        "rotary_positions": {getattr(one, "max_position_embeddings", None) for one in layers if "Rotary" in type(one).__name__},
    }


def _variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith(("SGLANG_", "SGL_")) or hasattr(envs, name)}


def _resolved(name: str, text: str) -> object:
    """Return what SGLang makes of a variable; ``None`` if that is its default."""
    variable: Any = getattr(envs, name, None)
    if not hasattr(variable, "default"):
        return text
    try:
        value = variable.get()
    except ValueError:
        return text
    return None if value == (variable.default() if callable(variable.default) else variable.default) else repr(value)
