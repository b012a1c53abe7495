"""Weft as a KV connector of vLLM, loaded without a patch.

::

    vllm serve MODEL --kv-transfer-config '{"kv_connector": "WeftConnector", "kv_role": "kv_both"}'
"""

from weft_kv.vllm import idle

__all__ = ["WeftConnector"]

WeftConnector = idle.load("weft_kv.vllm.connector", "WeftConnector", idle.connector)
