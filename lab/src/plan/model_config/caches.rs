//! The caches of each kind of layer, as vLLM 0.36 allocates them. Paths are those of its sources.

use anyhow::{bail, ensure};
use weft_engine_model::LayerCache;

use super::fields::Fields;
use super::layers::{Kind, WINDOW};

/// Bytes of a token of sparse MLA in fp8, with its scales (`v1/kv_cache_interface.py`).
const SPARSE_FP8_BYTES: f64 = 656.0;

/// The same for an entry of DeepSeek V4 (`models/deepseek_v4/attention.py`).
const COMPRESSED_FP8_BYTES: f64 = 584.0;

/// Type of the numbers in keys and values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(in crate::plan) enum KvDtype {
    /// 16 bits.
    #[value(alias = "bfloat16", alias = "float16")]
    Auto,
    /// 8 bits.
    #[value(alias = "fp8_e4m3", alias = "fp8_e5m2", alias = "fp8_ds_mla")]
    Fp8,
}

impl KvDtype {
    fn bytes(self) -> f64 {
        if self == Self::Fp8 { 1.0 } else { 2.0 }
    }
}

/// The caches of a layer. Those for drafts have no `number`.
pub(super) fn of_layer(
    model: Fields<'_>,
    number: Option<usize>,
    kind: Kind,
    dtype: KvDtype,
) -> anyhow::Result<Vec<LayerCache>> {
    match kind {
        Kind::Stateless => Ok(Vec::new()),
        Kind::Recurrent => Ok(vec![LayerCache::State { bytes: state_bytes(model)? }]),
        _ if model.is("deepseek_v4") => compressed(model, kind, dtype),
        Kind::Compressed(_) => bail!("the size of compressed attention is known only for `model_type` deepseek_v4"),
        Kind::Full | Kind::Window => {
            let (heads, head_bytes) = match model.optional(&["kv_lora_rank"])? {
                Some(rank) => (1.0, latent_bytes(model, number, rank, dtype)?),
                None => heads(model, number, kind).map(|(heads, numbers)| (heads, numbers * dtype.bytes()))?,
            };
            let bytes = heads * head_bytes;
            Ok(vec![match kind {
                Kind::Window => LayerCache::Window { bytes, tokens: model.number(&WINDOW)? },
                _ => LayerCache::Full { bytes, heads },
            }])
        }
    }
}

/// Number of KV heads, and of the numbers in a key and a value together.
fn heads(model: Fields<'_>, number: Option<usize>, kind: Kind) -> anyhow::Result<(f64, f64)> {
    let by_layer = model.object("per_layer_config");
    let own = by_layer.and_then(|all| all.object(all.names().find(|name| name.parse().ok() == number)?));
    let field = |name: &str, global: Option<&str>| {
        if let Some(own) = own.filter(|own| own.get(name).is_some()) {
            return own.optional(&[name]);
        }
        match kind {
            Kind::Window => model.optional(&[&format!("swa_{name}"), name]),
            _ => model.optional(&[global.unwrap_or(name), name]),
        }
    };
    let global_heads = (model.flag("attention_k_eq_v") != Some(false)).then_some("num_global_key_value_heads");
    let heads = match field("num_key_value_heads", global_heads)? {
        Some(heads) => heads,
        None => model.number(&["num_kv_heads", "multi_query_group_num", "num_attention_heads"])?,
    };
    let key = match field("head_dim", Some("global_head_dim"))?.or(model.optional(&["attention_head_dim"])?) {
        Some(key) => key,
        None => {
            // Gemma's heads are not a share of its width, and some files leave out what is the default.
            ensure!(!model.is("gemma3"), "`head_dim` is missing");
            model.number(&["hidden_size"])? / model.number(&["num_attention_heads"])?
        }
    };
    Ok((heads, key + field("v_head_dim", None)?.unwrap_or(key)))
}

/// Bytes of a token with MLA, and with the indexer of sparse attention (`model_executor/models/deepseek_v2.py`).
fn latent_bytes(model: Fields<'_>, number: Option<usize>, rank: f64, dtype: KvDtype) -> anyhow::Result<f64> {
    let dense = (rank + model.optional(&["qk_rope_head_dim"])?.unwrap_or(0.0)) * dtype.bytes();
    let Some(index) = model.optional(&["index_head_dim"])? else { return Ok(dense) };
    let latent = if dtype == KvDtype::Fp8 { SPARSE_FP8_BYTES } else { dense };
    let has_indexer = number.map_or(Ok(true), |number| has_indexer(model, number))?;
    Ok(latent + if has_indexer { indexer_bytes(index) } else { 0.0 })
}

/// Whether a layer selects tokens itself, instead of using the selection of an earlier one.
fn has_indexer(model: Fields<'_>, number: usize) -> anyhow::Result<bool> {
    if let Some(pattern) = model.get("index_topk_pattern") {
        return Ok(pattern.as_str().map_or(pattern[number] != "S", |text| text.get(number..=number) != Some("S")));
    }
    let period = model.optional(&["index_topk_freq"])?.unwrap_or(1.0) as usize;
    let offset = model.get("index_skip_topk_offset").and_then(|offset| offset.as_u64()).unwrap_or(2) as usize;
    Ok((number + 1).saturating_sub(offset).is_multiple_of(period))
}

/// A key in fp8, with a 32-bit scale for every 128 numbers.
fn indexer_bytes(numbers: f64) -> f64 {
    numbers + (numbers / 128.0).floor() * 4.0
}

/// The caches of a layer of DeepSeek V4 (`models/deepseek_v4/attention.py` and `compressor.py`).
fn compressed(model: Fields<'_>, kind: Kind, dtype: KvDtype) -> anyhow::Result<Vec<LayerCache>> {
    let head = model.number(&["head_dim"])?;
    let entry = if dtype == KvDtype::Fp8 { COMPRESSED_FP8_BYTES } else { head * dtype.bytes() };
    let mut caches = vec![LayerCache::Window { bytes: entry, tokens: model.number(&WINDOW)? }];
    if let Kind::Compressed(ratio) = kind {
        let (index, overlap) = if ratio == 4 { (model.number(&["index_head_dim"])?, 2.0) } else { (0.0, 1.0) };
        let ratio = f64::from(ratio);
        caches.push(LayerCache::Full { bytes: (entry + indexer_bytes(index)) / ratio, heads: 1.0 });
        // The compressors keep a value and a score of 32 bits for the tokens of their next entry.
        caches.push(LayerCache::Window { bytes: 8.0 * overlap * (head + index), tokens: overlap * ratio });
    }
    Ok(caches)
}

/// Bytes of a layer's convolution and recurrent state (`model_executor/layers/mamba/mamba_utils.py`).
fn state_bytes(model: Fields<'_>) -> anyhow::Result<f64> {
    let convolution = |channels: f64, kernel: f64| 2.0 * channels * (kernel - 1.0);
    let recurrent = |dtype: Option<&str>, numbers: f64| numbers * if dtype == Some("float32") { 4.0 } else { 2.0 };
    // Kimi Delta Attention.
    if let Some(linear) = model.object("linear_attn_config") {
        let head = linear.number(&["head_dim"])?;
        let width = linear.number(&["num_heads"])? * head;
        return Ok(convolution(3.0 * width, linear.number(&["short_conv_kernel_size"])?) + 4.0 * width * head);
    }
    // Gated DeltaNet.
    if let Some(heads) = model.optional(&["linear_num_value_heads"])? {
        let key = model.number(&["linear_key_head_dim"])?;
        let values = heads * model.number(&["linear_value_head_dim"])?;
        let channels = 2.0 * model.number(&["linear_num_key_heads"])? * key + values;
        let dtype = model.text("mamba_ssm_dtype").filter(|_| !model.is("qwen3_next"));
        return Ok(convolution(channels, model.number(&["linear_conv_kernel_dim"])?) + recurrent(dtype, values * key));
    }
    // Mamba 2.
    if let Some(heads) = model.optional(&["mamba_num_heads", "mamba_n_heads"])? {
        let width = heads * model.number(&["mamba_head_dim", "mamba_d_head"])?;
        let state = model.number(&["ssm_state_size", "mamba_d_state"])?;
        let channels = width + 2.0 * model.number(&["n_groups", "mamba_n_groups"])? * state;
        let dtype = model.is("nemotron_h").then(|| model.text("mamba_ssm_cache_dtype").unwrap_or("float32"));
        return Ok(
            convolution(channels, model.number(&["conv_kernel", "mamba_d_conv"])?) + recurrent(dtype, width * state)
        );
    }
    match model.optional(&["conv_L_cache"])? {
        Some(kernel) => Ok(convolution(model.number(&["conv_dim", "hidden_size"])?, kernel)),
        None => bail!(
            "its recurrent layers are none of Gated DeltaNet, Kimi Delta Attention, Mamba 2 and short convolution"
        ),
    }
}
