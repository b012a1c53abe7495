"""The families of models of which whole engines of vLLM run on a CPU."""

from typing import NamedTuple


class Family(NamedTuple):
    names: str
    cache: str
    model: str
    """Of ``tiny_models``."""
    settings: dict


def speculating(**config) -> dict:
    # Without asynchronous scheduling, the scheduler sees the proposed tokens.
    return {"speculative_config": {"num_speculative_tokens": 2} | config, "async_scheduling": False}


WHOLE = {
    "llama": Family("Llama", "full attention", "llama", {}),
    "deepseek_v3": Family("DeepSeek V3", "latent attention", "deepseek_v3", {}),
    "gemma3": Family("Gemma 3", "windows", "gemma3", {}),
    "gpt_oss": Family("gpt-oss", "windows", "gpt_oss", {}),
    "gpt_oss_former": Family("gpt-oss, former layout", "windows", "gpt_oss", {"weft": {"layout": "former"}}),
    "gemma4": Family("Gemma 4, large", "windows with larger pages", "gemma4", {}),
    "gemma4_small": Family("Gemma 4, small", "windows with smaller pages", "gemma4_small", {}),
    "qwen35": Family("Qwen 3.5", "linear attention", "qwen35", {}),
    "qwen3_next": Family("Qwen3-Next", "linear attention", "qwen3_next", {}),
    "lfm2": Family("LFM2", "convolutions", "lfm2", {}),
    "nemotron_h": Family("Nemotron-H", "Mamba", "nemotron_h", {"max_num_batched_tokens": 96}),
    "mamba2": Family("Mamba 2", "Mamba, no attention", "mamba2", {"max_num_batched_tokens": 32, "enable_prefix_caching": True}),
    "eagle": Family("Llama with EAGLE", "draft layer", "llama", speculating(method="eagle", model="eagle")),
    "mtp": Family("MiMo with MTP", "draft layer", "mimo_mtp", speculating(method="mtp", num_speculative_tokens=1)),
    "draft": Family("Llama with a draft model", "draft layers", "llama", speculating(model="llama_retrained")),
}
