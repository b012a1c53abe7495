"""The tier below vLLM's own offloading, which ``weft_kv.vllm.tier`` loads."""
