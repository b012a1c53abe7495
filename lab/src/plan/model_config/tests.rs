//! Sizes of each family, and files that cannot be read.

use serde_json::json;
use weft_engine_model::Model;

use super::KvDtype::{Auto, Fp8};
use super::*;

/// Llama 3.1 8B, with other fields.
fn llama(other: Value) -> String {
    let mut json =
        json!({"num_hidden_layers": 32, "hidden_size": 4096, "num_attention_heads": 32, "num_key_value_heads": 8});
    json.as_object_mut().unwrap().extend(other.as_object().unwrap().clone());
    json.to_string()
}

/// Bytes of a token, and of a checkpoint.
fn sizes(text: &str, dtype: KvDtype, mtp: bool) -> (u64, u64) {
    let size = parse(text, dtype, mtp).unwrap();
    (size.token_bytes(1) as u64, size.tail_bytes(f64::INFINITY) as u64)
}

#[test]
fn grouped_query_attention_agrees_with_the_preset() {
    let bytes = Model::named("llama-3.1-8b").unwrap().kv_bytes() as u64;
    let plain = llama(json!({}));
    assert_eq!(sizes(&plain, Auto, false), (bytes, 0));
    assert_eq!(sizes(&format!("\u{feff}{{\"a\": -Infinity, \"text_config\": {plain}}}"), Fp8, false), (bytes / 2, 0));
    assert_eq!(sizes(&llama(json!({"sliding_window": 4096})), Auto, false), (bytes, 0), "only windows");
}

#[test]
fn latent_attention_has_one_head_and_perhaps_an_indexer() {
    let mut fields =
        json!({"num_hidden_layers": 61, "kv_lora_rank": 512, "qk_rope_head_dim": 64, "num_nextn_predict_layers": 1});
    assert_eq!(sizes(&fields.to_string(), Auto, false), (61 * 1152, 0));
    assert_eq!(parse(&fields.to_string(), Auto, false).unwrap().token_bytes(8), 8.0 * 61.0 * 1152.0);
    fields["index_head_dim"] = json!(128);
    assert_eq!(sizes(&fields.to_string(), Fp8, true), (62 * (656 + 132), 0));
    fields["index_topk_freq"] = json!(4);
    assert_eq!(sizes(&fields.to_string(), Fp8, false), (61 * 656 + 16 * 132, 0));
}

#[test]
fn compressed_attention_has_windows_and_the_states_of_its_compressors() {
    let text = llama(json!({
        "model_type": "deepseek_v4", "num_hidden_layers": 3, "compress_ratios": [0, 4, 128, 0], "head_dim": 512,
        "index_head_dim": 128, "sliding_window": 128,
    }));
    let tails = 3 * 128 * 584 + 4 * (8 * (2048 + 512) + 128 * 1024);
    assert_eq!(sizes(&text, Fp8, false), ((584 + 132) / 4 + 584 / 128, tails));
}

#[test]
fn windows_may_have_other_heads_than_full_attention() {
    for mut fields in [
        json!({"head_dim": 256, "global_head_dim": 512, "num_global_key_value_heads": 2}),
        json!({"head_dim": 256, "per_layer_config": {"01": {"head_dim": 512, "num_key_value_heads": 2}}}),
        json!({"head_dim": 512, "num_key_value_heads": 2, "swa_head_dim": 256, "swa_num_key_value_heads": 8}),
    ] {
        fields["sliding_window"] = json!(1024);
        fields["sliding_window_pattern"] = json!(2);
        fields["num_kv_shared_layers"] = json!(30);
        assert_eq!(sizes(&llama(fields), Auto, false), (4096, 1024 * 8192));
    }
}

#[test]
fn recurrent_layers_have_a_state_of_their_own_type() {
    let qwen = json!({
        "full_attention_interval": 2, "linear_num_value_heads": 48, "linear_num_key_heads": 16,
        "linear_key_head_dim": 128, "linear_value_head_dim": 128, "linear_conv_kernel_dim": 4,
        "mamba_ssm_dtype": "float32",
    });
    let kimi = json!({
        "linear_attn_config": {"kda_layers": [2], "head_dim": 128, "num_heads": 32, "short_conv_kernel_size": 4},
    });
    let nemotron = json!({
        "model_type": "nemotron_h", "hybrid_override_pattern": "M*", "mamba_num_heads": 64, "mamba_head_dim": 64,
        "ssm_state_size": 128, "n_groups": 8, "conv_kernel": 4,
    });
    let lfm = json!({"layer_types": ["conv", "full_attention"], "conv_L_cache": 3});
    for (mut fields, state) in [
        (qwen, 2 * 3 * 10_240 + 4 * 48 * 128 * 128),
        (kimi, 2 * 3 * 12_288 + 4 * 32 * 128 * 128),
        (nemotron, 2 * 3 * 6144 + 4 * 64 * 64 * 128),
        (lfm, 2 * 2 * 4096),
    ] {
        fields["num_hidden_layers"] = json!(2);
        assert_eq!(sizes(&llama(fields), Fp8, false), (2048, state));
    }
}

#[test]
fn an_error_names_its_cause() {
    for (text, cause) in [
        ("<html>".to_owned(), "not JSON"),
        ("{}".to_owned(), "`num_hidden_layers` is missing"),
        (llama(json!({"num_hidden_layers": 4_000_000_000_u32})), "at most 4096"),
        (llama(json!({"head_dim": -1})), "`head_dim` is -1"),
        (llama(json!({"layer_types": ["novel"]})), "'novel'"),
        (llama(json!({"layer_types": ["full_attention"]})), "only 1 layers"),
        (llama(json!({"mamba_d_state": 16})), "`mamba_d_state`"),
        (llama(json!({})), "--mtp needs"),
    ] {
        let error = format!("{:#}", parse(&text, Auto, true).unwrap_err());
        assert!(error.contains(cause), "{error}");
    }
}
