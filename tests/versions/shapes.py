"""KV caches that no CPU runs: the pages of real models as vLLM's layers declare them, but only a few layers of each kind."""

from typing import NamedTuple


class Layer(NamedTuple):
    kind: str
    """``attention``, ``latent`` or ``state``."""
    spec: dict
    """Of one rank. Types are given by name."""
    window: int = 0
    shards: int = 64
    """Different parts that tensor parallelism makes of it at most."""
    is_draft: bool = False
    is_replayed: bool = False


class Shape(NamedTuple):
    names: str
    cache: str
    page_tokens: int
    layers: list[Layer]
    settings: dict
    """Of vLLM."""
    hosts: int = 1
    pages: int = 200


def attention(heads: int, size: int, dtype: str = "bfloat16", **more) -> Layer:
    return Layer("attention", {"num_kv_heads": heads, "head_size": size, "dtype": dtype}, **more)


def latent(size: int, dtype: str, window: int = 0, **more) -> Layer:
    return Layer("latent", {"num_kv_heads": 1, "max_tp_shards": 1, "head_size": size, "dtype": dtype} | more, window, shards=1)


def state(page_bytes: int, convolution: tuple, recurrent: tuple) -> Layer:
    return Layer("state", {"shapes": (convolution, recurrent), "dtypes": ("bfloat16", "float32"), "page_size_padded": page_bytes})


PACKED = {"cache_dtype_str": "fp8_ds_mla", "alignment": 576, "model_version": "deepseek_v4", "state_content_bytes": 584}
COMPRESSED = [
    latent(512, "uint8", tokens_per_state=4, **PACKED),
    latent(132, "uint8", tokens_per_state=4, alignment=576),
    latent(512, "uint8", tokens_per_state=128, **PACKED),
]
V4_WINDOW = latent(512, "uint8", 128, block_size=64, **PACKED)
COMPRESSORS = [
    latent(2048, "float32", 8, block_size=4, alignment=576),
    latent(512, "float32", 8, block_size=4, alignment=576),
    latent(1024, "float32", 128, block_size=8, alignment=576),
]
SPARSE = [latent(576, "uint8", cache_dtype_str="fp8_ds_mla", state_content_bytes=656), latent(132, "uint8")]
KIMI_LINEAR = [state(960 * 1152, (3, 6144), (16, 128, 128))] * 3 + [latent(576, "bfloat16")]
QWEN = [state(784 * 2048, (3, 5120), (24, 128, 128))] * 3 + [attention(2, 256)]
INDEXED = [attention(1, 128, "float8_e4m3fn"), latent(128, "float8_e4m3fn", max_tp_shards=None)]
TP2, PP2 = {"tensor_parallel_size": 2}, {"pipeline_parallel_size": 2}

SHAPES = {
    "sparse": Shape("DeepSeek V3.2, GLM-5", "sparse attention with its indexer, fp8", 64, SPARSE * 4, TP2),
    "v4": Shape(
        "DeepSeek V4", "compressed sparse attention, windows", 256, [*COMPRESSED, V4_WINDOW, *COMPRESSORS] * 2, TP2, pages=900
    ),
    "replay": Shape(
        "DeepSeek V4 with bounded replay",
        "windows that vLLM rebuilds",
        256,
        [*COMPRESSED, V4_WINDOW._replace(is_replayed=True)],
        {},
    ),
    "kimi_linear": Shape("Kimi-Linear", "latent and linear attention", 960, KIMI_LINEAR * 2, TP2, pages=32),
    "qwen_mtp": Shape(
        "Qwen 3.5 with MTP", "linear attention, draft layer", 784, [*QWEN, attention(2, 256, is_draft=True)], TP2, pages=40
    ),
    "pipeline": Shape("Qwen 3.5 in a pipeline", "unequal stages", 784, QWEN * 3, PP2, pages=32),
    "gemma4": Shape("Gemma 4 31B", "windows with unequal pages", 64, [attention(4, 256, window=1024), attention(1, 512)] * 2, {}),
    "minimax": Shape("MiniMax-M3", "heads for each rank, an indexer that all repeat", 128, INDEXED * 2, TP2),
    "fp8": Shape("Llama with fp8 KV", "full attention", 64, [attention(8, 128, "float8_e4m3fn")] * 4, {}),
    "context": Shape(
        "Kimi K2 with decode context parallelism",
        "latent attention",
        64,
        [latent(576, "bfloat16")._replace(shards=64)] * 4,
        {"tensor_parallel_size": 4, "decode_context_parallel_size": 2},
    ),
    "placed": Shape(
        "Kimi-Linear, placed on two hosts as by Ray",
        "latent and linear attention",
        960,
        KIMI_LINEAR,
        {"tensor_parallel_size": 4},
        2,
        32,
    ),
}
