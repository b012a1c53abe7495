"""Makes tiny models with random weights, of the architectures that people serve.

Nothing is downloaded. Weights are large, so that responses depend on the cache.
"""

import json
from pathlib import Path

import torch
import transformers as tf
from safetensors.torch import load_file, save_file
from tokenizers import Tokenizer, decoders, models, pre_tokenizers

SPECIAL = ["<s>", "</s>", "<pad>", "<image>", "<|image_pad|>", "<|video_pad|>", "<|vision_start|>", "<|vision_end|>"]
TEMPLATE = (
    "{% for m in messages %}{{ m['role'] }}: {% if m['content'] is string %}{{ m['content'] }}{% elif m['content'] %}"
    "{% for c in m['content'] %}{% if c['type'] == 'text' %}{{ c['text'] }}{% else %}IMAGE{% endif %}{% endfor %}"
    "{% endif %}{{ '\n' }}{% endfor %}assistant:"
)
SHAPE = {
    "vocab_size": 512,
    "hidden_size": 128,
    "intermediate_size": 256,
    "num_hidden_layers": 2,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "head_dim": 32,
    "max_position_embeddings": 4096,
    "bos_token_id": 0,
    "eos_token_id": 1,
    "pad_token_id": 2,
    "tie_word_embeddings": False,
    "initializer_range": 0.2,
}
DELTA = {
    "linear_num_key_heads": 1,
    "linear_num_value_heads": 1,
    "linear_key_head_dim": 64,
    "linear_value_head_dim": 64,
    "layer_types": ["linear_attention", "full_attention"],
    "mamba_ssm_dtype": "float32",
}
WINDOW = {"sliding_window": 128, "layer_types": ["sliding_attention", "full_attention"]}
# The only sizes that vLLM's kernel for CPUs has.
LATENT = {
    "kv_lora_rank": 512,
    "q_lora_rank": 64,
    "qk_rope_head_dim": 64,
    "qk_nope_head_dim": 128,
    "v_head_dim": 128,
    "num_key_value_heads": 4,
    "first_k_dense_replace": 2,
    "n_routed_experts": 4,
    "num_experts_per_tok": 2,
    "n_group": 1,
    "topk_group": 1,
    "moe_intermediate_size": 128,
    "initializer_range": 0.08,
}
MAKERS = {}


def maker(function):
    MAKERS[function.__name__] = function
    return function


def shape(*without, **more):
    return {name: value for name, value in (SHAPE | more).items() if name not in without}


def tokenizer(image="<image>"):
    """One token for each byte."""
    words = SPECIAL + sorted(pre_tokenizers.ByteLevel.alphabet())
    inner = Tokenizer(models.BPE({word: at for at, word in enumerate(words)}, []))
    inner.pre_tokenizer, inner.decoder = pre_tokenizers.ByteLevel(add_prefix_space=False), decoders.ByteLevel()
    inner.add_special_tokens(SPECIAL)
    return tf.PreTrainedTokenizerFast(
        tokenizer_object=inner,
        bos_token="<s>",
        eos_token="</s>",
        pad_token="<pad>",
        chat_template=TEMPLATE.replace("IMAGE", image),
    )


def save(model, folder):
    with torch.no_grad():
        for name, weight in model.named_parameters():
            if name.endswith("A_log"):
                weight.fill_(-6)  # else a recurrent state forgets within a few tokens
            elif name.endswith("q_norm.weight"):
                weight.fill_(3)  # else attention is spread evenly
    model.to(torch.bfloat16).save_pretrained(folder)
    tokenizer().save_pretrained(folder)


def causal(folder, kind, settings):
    save(tf.AutoModelForCausalLM.from_config(tf.AutoConfig.for_model(kind, **settings)), folder)


def noise(*size):
    return (torch.randn(*size) * 0.2).bfloat16()


@maker
def llama(folder):
    causal(folder, "llama", SHAPE)


@maker
def llama_deep(folder):
    """With only two layers, KV that is computed after that of a wrong MLP is still right, as in no real model."""
    causal(folder, "llama", shape(num_hidden_layers=4))


@maker
def llama_retrained(folder):
    torch.manual_seed(1)
    llama(folder)


@maker
def llama_edited(folder):
    """Differs from `llama` only where `weft_kv.fingerprint` takes no sample, in a layer that a CPU's kernel repacks."""
    llama(folder)
    file = folder / "model.safetensors"
    row = load_file(file)["model.layers.0.self_attn.v_proj.weight"][10]
    before, after = (one.view(torch.uint8).numpy().tobytes() for one in (row, -row))
    file.write_bytes(file.read_bytes().replace(before, after))


@maker
def llama_awq(folder):
    """In AWQ's format, without a list of the layers that are not quantised: vLLM then makes one from a set."""
    llama(folder)
    weights = load_file(folder / "model.safetensors")
    for name in [name for name in weights if name.endswith("_proj.weight")]:
        outputs, inputs = weights.pop(name).shape
        parts = {
            "qweight": torch.randint(-(1 << 31), 1 << 31, (inputs, outputs // 8), dtype=torch.int32),
            "qzeros": torch.full((inputs // 128, outputs // 8), 0x78787878, dtype=torch.int32),
            "scales": torch.full((inputs // 128, outputs), 0.04, dtype=torch.float16),
        }
        weights |= {name.replace("weight", part): tensor for part, tensor in parts.items()}
    save_file(weights, folder / "model.safetensors", {"format": "pt"})
    awq = {"quant_method": "awq", "bits": 4, "group_size": 128, "version": "gemm", "zero_point": True}
    config = json.loads((folder / "config.json").read_text()) | {"quantization_config": awq}
    (folder / "config.json").write_text(json.dumps(config))


@maker
def mamba2(folder):
    """Has no attention at all."""
    state = {"num_heads": 4, "head_dim": 64, "state_size": 16, "n_groups": 1, "chunk_size": 1024}
    causal(folder, "mamba2", shape("intermediate_size", "num_attention_heads", "num_key_value_heads", **state))


@maker
def lora_a(folder, seed=1):
    """An adapter for `llama`."""
    torch.manual_seed(seed)
    weights = {}
    for layer in range(2):
        for part, rows in (("q_proj", 128), ("k_proj", 64), ("v_proj", 64)):
            name = f"base_model.model.model.layers.{layer}.self_attn.{part}"
            weights |= {f"{name}.lora_A.weight": noise(8, 128), f"{name}.lora_B.weight": noise(rows, 8)}
    save_file(weights, folder / "adapter_model.safetensors")
    config = {"peft_type": "LORA", "r": 8, "lora_alpha": 8, "target_modules": ["q_proj", "k_proj", "v_proj"], "bias": "none"}
    (folder / "adapter_config.json").write_text(json.dumps(config))


@maker
def lora_b(folder):
    lora_a(folder, seed=2)


@maker
def eagle(folder):
    """A draft head for `llama`: {"method": "eagle", "model": FOLDER}."""
    causal(folder, "llama", shape(num_hidden_layers=1))
    weights = load_file(folder / "model.safetensors")
    kept = {
        name.removeprefix("model."): one for name, one in weights.items() if "layers" in name and "input_layernorm" not in name
    }
    save_file(kept | {"fc.weight": noise(128, 256)}, folder / "model.safetensors", {"format": "pt"})


@maker
def qwen35(folder):
    """Gated delta net and full attention, with a layer for {"method": "mtp"}."""
    save(tf.Qwen3_5ForCausalLM(tf.Qwen3_5TextConfig(**SHAPE, **DELTA, mtp_num_hidden_layers=1)), folder)
    weights = load_file(folder / "model.safetensors")
    more = {"mtp.layers.0." + name.partition("layers.1.")[2]: one.clone() for name, one in weights.items() if "layers.1." in name}
    more |= {f"mtp.{name}.weight": noise(128) for name in ("norm", "pre_fc_norm_hidden", "pre_fc_norm_embedding")}
    save_file(weights | more | {"mtp.fc.weight": noise(128, 256)}, folder / "model.safetensors", {"format": "pt"})


@maker
def qwen3_next(folder):
    experts = {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 128, "shared_expert_intermediate_size": 128}
    causal(folder, "qwen3_next", SHAPE | DELTA | experts)


@maker
def nemotron_h(folder):
    """With prefix caching, vLLM 0.32 on a CPU needs --max-num-batched-tokens 96, the size of a block."""
    mamba = {"mamba_num_heads": 4, "mamba_head_dim": 64, "ssm_state_size": 16, "n_groups": 1, "chunk_size": 1024}
    causal(folder, "nemotron_h", shape("num_hidden_layers", hybrid_override_pattern="M*-", **mamba))


@maker
def lfm2(folder):
    causal(
        folder, "lfm2", shape(layer_types=["conv", "full_attention"], block_auto_adjust_ff_dim=False, conv_dim=128, block_dim=128)
    )


@maker
def gemma3(folder):
    causal(folder, "gemma3_text", shape(**WINDOW, query_pre_attn_scalar=32, tie_word_embeddings=False))


@maker
def gemma4(folder):
    """As in the large Gemma 4, layers of full attention have a quarter of the heads, of twice the size."""
    heads = {"num_key_value_heads": 4, "num_global_key_value_heads": 1, "global_head_dim": 64, "attention_k_eq_v": True}
    causal(folder, "gemma4_text", shape(**WINDOW, **heads, hidden_size_per_layer_input=0, vocab_size_per_layer_input=512))


@maker
def gemma4_small(folder):
    """As in the small Gemma 4, layers of full attention have as many heads, of twice the size."""
    causal(
        folder, "gemma4_text", shape(**WINDOW, global_head_dim=64, hidden_size_per_layer_input=0, vocab_size_per_layer_input=512)
    )


@maker
def gpt_oss(folder):
    causal(
        folder,
        "gpt_oss",
        shape(**WINDOW, head_dim=64, num_local_experts=4, num_experts_per_tok=2, max_position_embeddings=131072),
    )


@maker
def deepseek_v3(folder):
    causal(folder, "deepseek_v3", shape("head_dim", **LATENT))


@maker
def mimo_mtp(folder):
    """Xiaomi's MiMo: Qwen 2 with a layer for {"method": "mtp"}."""
    causal(folder, "qwen2", SHAPE)
    weights = load_file(folder / "model.safetensors")
    more = {name.partition("layers.1.")[2]: one.clone() for name, one in weights.items() if "layers.1." in name}
    more |= {f"{name}_layernorm.weight": torch.ones(128).bfloat16() for name in ("token", "hidden", "final")}
    more["input_proj.weight"] = noise(128, 256)
    save_file(
        weights | {f"model.mtp_layers.0.{name}": one for name, one in more.items()},
        folder / "model.safetensors",
        {"format": "pt"},
    )
    config = json.loads((folder / "config.json").read_text()) | {
        "architectures": ["MiMoForCausalLM"],
        "num_nextn_predict_layers": 1,
    }
    (folder / "config.json").write_text(json.dumps(config))


@maker
def llava(folder):
    """An image takes 256 tokens."""
    vision = tf.CLIPVisionConfig(
        hidden_size=64, intermediate_size=64, num_hidden_layers=2, num_attention_heads=2, image_size=64, patch_size=4
    )
    text = tf.LlamaConfig(**SHAPE, architectures=["LlamaForCausalLM"])
    config = tf.LlavaConfig(vision_config=vision, text_config=text, image_token_index=3, image_seq_length=256)
    save(tf.LlavaForConditionalGeneration(config), folder)
    weights = load_file(folder / "model.safetensors")
    named = {name.replace("vision_tower.", "vision_tower.vision_model."): one for name, one in weights.items()}
    save_file(named, folder / "model.safetensors", {"format": "pt"})
    images = tf.CLIPImageProcessor(size={"shortest_edge": 64}, crop_size={"height": 64, "width": 64})
    tf.LlavaProcessor(
        images,
        tokenizer(),
        patch_size=4,
        vision_feature_select_strategy="default",
        num_additional_image_tokens=1,
        chat_template=tokenizer().chat_template,
    ).save_pretrained(folder)


@maker
def phi3_longrope(folder):
    """vLLM takes the long factors if --max-model-len is above 1024, and else the short ones."""
    rope = {
        "rope_type": "longrope",
        "rope_theta": 10000.0,
        "short_factor": [1.0] * 16,
        "long_factor": [1.0 + at for at in range(16)],
    }
    causal(folder, "phi3", shape(original_max_position_embeddings=1024, rope_parameters=rope))


@maker
def llama_longrope(folder):
    """Above a --max-model-len of 2048, only the slow frequencies change, and so hardly a prompt's first blocks."""
    rope = {"rope_type": "longrope", "rope_theta": 10000.0, "short_factor": [1.0] * 16, "long_factor": [1.0] * 11 + [4.0] * 5}
    original = {"original_max_position_embeddings": 2048}
    causal(folder, "llama", shape(rope_parameters=rope | original, **original))


def make(name: str, folder: Path) -> None:
    folder.mkdir(parents=True)
    torch.manual_seed(0)
    MAKERS[name](folder)
