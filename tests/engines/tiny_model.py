"""Creates a model with random weights and a tokenizer in a folder: two layers, half a million parameters, no download.

    python tiny_model.py FOLDER [SEED [WIDTH [LAYERS [WINDOW]]]]

The weights have a large variance, so that the output depends on the KV cache. With the usual small weights, greedy answers hardly
depend on it, and corrupted bytes would go unnoticed.
"""

import sys
from pathlib import Path

import torch
from tokenizers import Tokenizer, decoders, models, pre_tokenizers, trainers
from transformers import (
    Gemma3ForCausalLM,
    Gemma3TextConfig,
    LlamaConfig,
    LlamaForCausalLM,
    MellumConfig,
    MellumForCausalLM,
    PreTrainedTokenizerFast,
    Qwen3_5ForCausalLM,
    Qwen3_5TextConfig,
    ZayaConfig,
    ZayaForCausalLM,
)

VOCABULARY = 512
"""Vocabulary size of the model."""
MERGED = 300
"""Vocabulary size of the tokenizer. It merges few pairs, so that short texts have many tokens."""
TEXT = "A block is the KV cache of a fixed run of tokens. Equal hashes mean equal bytes. Any doubt is a miss. "
TEMPLATE = "{% for m in messages %}{{ m['role'] + ': ' + m['content'] + '\n' }}{% endfor %}assistant:"


def make(folder: Path, seed: int = 0, width: int = 128, layers: int = 2, window: int = 0, family: str = "gemma") -> None:
    """With a ``window``, all layers but the last only attend to this many previous tokens.

    For some models, SGLang has a separate pool for these layers: for Mellum, but not for Gemma 3. Zaya has a recurrent state
    beside each attention, and is the only such family that SGLang runs on a CPU.
    """
    byte_level = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer = Tokenizer(models.BPE(unk_token=None))
    tokenizer.pre_tokenizer, tokenizer.decoder = byte_level, decoders.ByteLevel()
    special = ["<s>", "</s>", "<pad>"]
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    tokenizer.train_from_iterator(
        [TEXT], trainers.BpeTrainer(vocab_size=MERGED, special_tokens=special, initial_alphabet=alphabet)
    )
    fast = PreTrainedTokenizerFast(
        tokenizer_object=tokenizer, bos_token="<s>", eos_token="</s>", pad_token="<pad>", chat_template=TEMPLATE
    )
    fast.save_pretrained(folder)

    torch.manual_seed(seed)
    shape = {
        "vocab_size": VOCABULARY,
        "hidden_size": width,
        "intermediate_size": 2 * width,
        "num_hidden_layers": layers,
        "num_attention_heads": width // 32,
        "num_key_value_heads": 2,
        "head_dim": 32,
        "max_position_embeddings": 4096,
        "bos_token_id": 0,
        "eos_token_id": 1,
        "pad_token_id": 2,
        "tie_word_embeddings": False,
        "initializer_range": 0.2,
    }
    kinds = ["sliding_attention"] * (layers - 1) + ["full_attention"]
    if family == "qwen":
        model = recurrent(shape)
    elif family == "zaya":
        experts = {"num_experts": 2, "moe_intermediate_size": width, "router_hidden_size": 32}
        model = ZayaForCausalLM(
            ZayaConfig(**{name: one for name, one in shape.items() if name != "intermediate_size"}, **experts)
        )
    elif window and family == "mellum":
        dense = {"mlp_layer_types": ["dense"] * layers}
        model = MellumForCausalLM(MellumConfig(**shape, sliding_window=window, layer_types=kinds, **dense))
    elif window:
        model = Gemma3ForCausalLM(Gemma3TextConfig(**shape, sliding_window=window, layer_types=kinds, query_pre_attn_scalar=32))
    else:
        model = LlamaForCausalLM(LlamaConfig(**shape))
    model.to(torch.bfloat16).save_pretrained(folder, safe_serialization=True)


def recurrent(shape: dict) -> Qwen3_5ForCausalLM:
    """Qwen 3.5: all layers but the last are recurrent, with the smallest state that vLLM supports on CPUs."""
    kinds = ["linear_attention"] * (shape["num_hidden_layers"] - 1) + ["full_attention"]
    heads = {"linear_num_key_heads": 1, "linear_num_value_heads": 1, "linear_key_head_dim": 64, "linear_value_head_dim": 64}
    model = Qwen3_5ForCausalLM(Qwen3_5TextConfig(**shape, **heads, layer_types=kinds, mamba_ssm_dtype="float32"))
    with torch.no_grad():
        for name, weight in model.named_parameters():
            # With random weights, a state forgets within a few tokens, and attention is spread evenly over all of them.
            if name.endswith("A_log"):
                weight.fill_(-6)
            elif name.endswith("q_norm.weight"):
                weight.fill_(4)
    return model


if __name__ == "__main__":
    make(Path(sys.argv[1]), *map(int, sys.argv[2:]))
