//! Which kind each layer of a model is. Families, and versions of Transformers, state this in different ways.

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::fields::Fields;

/// Most layers: 4,096, far more than any model has.
const LAYERS_MAX: usize = 4096;

/// Fields with the width of a window.
pub(super) const WINDOW: [&str; 3] = ["sliding_window", "sliding_window_size", "attention_chunk_size"];

/// What a layer keeps of earlier tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Full,
    Window,
    /// A window, and one entry for so many tokens.
    Compressed(u32),
    Recurrent,
    Stateless,
}

/// The layers, without the last ones that use the caches of others.
pub(super) fn kinds(model: Fields<'_>) -> anyhow::Result<Vec<Kind>> {
    let mut kinds = match listed(model)? {
        Some(kinds) => kinds,
        None => (0..count(model, &["num_hidden_layers"])?).map(|at| by_rule(model, at)).collect::<Result<_, _>>()?,
    };
    // Lists may go on with the layers for drafts.
    let layers = model.optional(&["num_hidden_layers"])?.map_or(kinds.len(), |layers| layers as usize);
    ensure!(layers <= kinds.len(), "`num_hidden_layers` is {layers}, but only {} layers are listed", kinds.len());
    ensure!(layers <= LAYERS_MAX, "{layers} layers: expected at most {LAYERS_MAX}");
    let shared = model.optional(&["num_kv_shared_layers"])?.unwrap_or(0.0) as usize;
    kinds.truncate(layers.saturating_sub(shared));
    Ok(kinds)
}

/// The layers for multi-token prediction.
pub(super) fn draft_kinds(model: Fields<'_>) -> anyhow::Result<Vec<Kind>> {
    let names = ["num_nextn_predict_layers", "mtp_num_hidden_layers", "num_mtp_modules"];
    let layers = count(model, &names).context("--mtp needs the number of MTP layers")?;
    let has_window = model.is("deepseek_v4") || model.get("swa_head_dim").is_some();
    Ok(vec![if has_window { Kind::Window } else { Kind::Full }; layers])
}

fn count(model: Fields<'_>, names: &[&str]) -> anyhow::Result<usize> {
    let layers = model.number(names)? as usize;
    ensure!(layers <= LAYERS_MAX, "{layers} layers: expected at most {LAYERS_MAX}");
    Ok(layers)
}

fn listed(model: Fields<'_>) -> anyhow::Result<Option<Vec<Kind>>> {
    for name in ["layer_types", "layers_block_type", "compress_ratios", "hybrid_layer_pattern", "no_rope_layers"] {
        let applies = name != "no_rope_layers" || model.is("llama4");
        if let Some(list) = model.list(name)?.filter(|list| applies && !list.is_empty()) {
            let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            return list.iter().map(|value| named(name, &word(value)).map(Some)).collect();
        }
    }
    let name = "hybrid_override_pattern";
    model.text(name).map(|letters| letters.chars().map(|letter| named(name, &letter.to_string())).collect()).transpose()
}

fn named(field: &str, word: &str) -> anyhow::Result<Kind> {
    Ok(match word {
        "0" if field == "compress_ratios" => Kind::Window,
        "full_attention" | "attention" | "indexed_attention" | "deepseek_sparse_attention" | "*" | "0" => Kind::Full,
        "sliding_attention" | "chunked_attention" | "1" => Kind::Window,
        "compressed_sparse_attention" | "4" => Kind::Compressed(4),
        "heavily_compressed_attention" | "128" => Kind::Compressed(128),
        "linear_attention" | "mamba" | "conv" | "M" => Kind::Recurrent,
        "mlp" | "moe" | "-" | "E" => Kind::Stateless,
        _ => bail!("`{field}` has '{word:.40}', a kind of layer whose size is not known"),
    })
}

fn by_rule(model: Fields<'_>, at: usize) -> anyhow::Result<Kind> {
    let full_if = |is_full, other| Ok(if is_full { Kind::Full } else { other });
    let is_last_of = |period: f64| (at + 1).is_multiple_of(period as usize);
    ensure!(!model.is("deepseek_v4"), "`layer_types` or `compress_ratios` is missing");
    if let Some(linear) = model.object("linear_attn_config") {
        let from_one = linear.list("kda_layers")?.context("`kda_layers` is missing")?;
        return full_if(!from_one.contains(&(at + 1).into()), Kind::Recurrent);
    }
    if let Some(full) = model.list("full_attn_idxs")? {
        return full_if(full.contains(&at.into()), Kind::Recurrent);
    }
    if let Some(period) = model.optional(&["full_attention_interval"])? {
        return full_if(is_last_of(period), Kind::Recurrent);
    }
    if model.flag("use_sliding_window") == Some(false) || model.optional(&WINDOW)?.is_none() {
        return Ok(Kind::Full);
    }
    let by_default = [("gemma2", 2.0), ("gemma3", 6.0), ("llama4", 4.0)].into_iter().find(|(name, _)| model.is(name));
    match model.optional(&["sliding_window_pattern"])?.or(by_default.map(|(_, period)| period)) {
        Some(period) => full_if(is_last_of(period), Kind::Window),
        None => full_if(model.optional(&["max_window_layers"])?.is_some_and(|full| at < full as usize), Kind::Window),
    }
}
