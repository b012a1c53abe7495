"""A Llama with random weights and a token for each byte, as a GGUF file. Its words mean nothing."""

from pathlib import Path

import gguf
import numpy as np

WIDTH, HEADS, CONTEXT = 64, 4, 8192
TEMPLATE = "{% for m in messages %}<{{ m.role }}>{{ m.content }}\n{% endfor %}<assistant>"


def write(path: Path) -> None:
    special = [b"<unk>", b"<s>", b"</s>"]
    single = [b"<0x%02X>" % byte for byte in range(256)]
    words = [f"\u2581w{number}".encode() for number in range(61)]
    types = gguf.TokenType
    writer = gguf.GGUFWriter(path, "llama")
    writer.add_context_length(CONTEXT)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(WIDTH)
    writer.add_block_count(1)
    writer.add_head_count(HEADS)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(special + single + words)
    writer.add_token_types([types.CONTROL] * len(special) + [types.BYTE] * len(single) + [types.NORMAL] * len(words))
    writer.add_chat_template(TEMPLATE)

    random = np.random.default_rng(1)
    tokens = len(special) + len(single) + len(words)
    output = random.standard_normal((tokens, WIDTH), np.float32)
    # Only words are ever the most likely token, so that a response is valid UTF-8 and ends at its `max_tokens`.
    output[: -len(words)] = 0
    writer.add_tensor("output.weight", output)
    writer.add_tensor("token_embd.weight", random.standard_normal((tokens, WIDTH), np.float32))
    for name in ["output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"]:
        writer.add_tensor(f"{name}.weight", np.ones(WIDTH, np.float32))
    for name in ["attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"]:
        writer.add_tensor(f"blk.0.{name}.weight", random.standard_normal((WIDTH, WIDTH), np.float32) / 8)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
