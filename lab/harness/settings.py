"""Settings of weft's programs and of its connectors, in the forms that they take."""

import json
from collections.abc import Mapping


def as_options(settings: Mapping[str, object]) -> list[str]:
    """Return the `--set` options for strings, paths, numbers and lists of them."""
    return [f"--set={key}={json.dumps(value, default=str)}" for key, value in settings.items()]


def connector_config(settings: Mapping[str, object]) -> dict[str, object]:
    """Return the `--kv-transfer-config` of a vLLM with weft's connector."""
    return {
        "kv_connector": "WeftConnector",
        "kv_connector_module_path": "weft_kv.vllm",
        "kv_role": "kv_both",
        "kv_connector_extra_config": settings,
    }


def tier_config(settings: Mapping[str, object]) -> dict[str, object]:
    """Return that of a vLLM on a CPU with its own offloading, and weft as a tier below it."""
    extra = {
        # The same as TieringOffloadingSpec, which only copies on GPUs.
        "spec_name": "CpuTieringSpec",
        "spec_module_path": "cpu_tiering",
        "cpu_bytes_to_use": 4 << 20,
        "secondary_tiers": [{"type": "WeftTier", "module_path": "weft_kv.vllm.tier", **settings}],
    }
    return {"kv_connector": "OffloadingConnector", "kv_role": "kv_both", "kv_connector_extra_config": extra}
