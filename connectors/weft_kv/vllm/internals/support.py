"""Engines that cannot use weft, as far as their configuration tells."""

from __future__ import annotations

from vllm.config import VllmConfig
from vllm.model_executor.models.config import MODELS_CONFIG_MAP


def needs_whole_prompts(config: VllmConfig) -> bool:
    """Whether vLLM rules out hits for this model. An operator who merely turns its prefix cache off still gets weft's."""
    model, scheduler = config.model_config, config.scheduler_config
    if config.cache_config.enable_prefix_caching:
        return "PrefixLM" in str(scheduler.scheduler_cls)
    # Models whose prompts attend in both directions have a hook there, which turns off prefix caching and chunked prefill.
    return not model.is_prefix_caching_supported or (
        not scheduler.enable_chunked_prefill and model.architecture in MODELS_CONFIG_MAP
    )
