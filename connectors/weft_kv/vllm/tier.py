"""Weft as a secondary tier of vLLM's own offloading: vLLM copies between device and host, weft between host and node.

::

    vllm serve MODEL --kv-transfer-config '{
        "kv_connector": "OffloadingConnector", "kv_role": "kv_both",
        "kv_connector_extra_config": {"spec_name": "TieringOffloadingSpec", "cpu_bytes_to_use": 10737418240,
            "secondary_tiers": [{"type": "WeftTier", "module_path": "weft_kv.vllm.tier"}]}}'
"""

from weft_kv.vllm import idle

__all__ = ["WeftTier"]


class WeftTier(idle.load("weft_kv.vllm.offloading.tier", "WeftTier", idle.tier)):  # type: ignore[misc]  # known once vLLM is
    """Weft as vLLM's tier, or a stand-in that only says why weft is off."""
