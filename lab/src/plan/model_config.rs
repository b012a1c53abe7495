//! Reads the size of a model's KV cache from its `config.json`, as Hugging Face has it.

mod caches;
mod fields;
mod layers;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use weft_command::fault::Fault;
use weft_engine_model::{KvSize, LayerCache};

pub(super) use self::caches::KvDtype;
use self::fields::Fields;
use self::layers::Kind;

/// Longest file: 16 MiB. Those of quantised models may list every tensor.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Fields under which models with several parts have their language model, the outermost first.
const NESTED: [&str; 4] = ["thinker_config", "text_config", "llm_config", "language_config"];

/// Reads the file, or the one in a model's folder. `mtp`: the engine drafts with the model's MTP layers.
pub(super) fn read(path: &Path, dtype: KvDtype, mtp: bool) -> Result<KvSize, Fault> {
    let path = if path.is_dir() { path.join("config.json") } else { path.to_owned() };
    text_of(&path).and_then(|text| parse(&text, dtype, mtp)).map_err(|error| {
        Fault::Usage(format!("{}: {error:#}. Instead of --model-config, you can pass --kv-bytes", path.display()))
    })
}

fn text_of(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .context("cannot read it")?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "longer than 16 MiB: expected a model's config.json");
    // Windows PowerShell redirects output as UTF-16.
    let unit = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Ok(String::from_utf8_lossy(&bytes).into_owned()),
    };
    let units: Vec<_> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    Ok(String::from_utf16_lossy(&units))
}

fn parse(text: &str, dtype: KvDtype, mtp: bool) -> anyhow::Result<KvSize> {
    // Python writes `Infinity`, which is not JSON, as a limit of Mamba's time steps.
    let text = text.trim_start_matches('\u{feff}').replace("Infinity", "1.00e308");
    let json: Value = serde_json::from_str(&text).context("not JSON")?;
    let language =
        NESTED.iter().fold(&json, |outer, name| outer.get(name).filter(|one| one.is_object()).unwrap_or(outer));
    let model = Fields::new(language).context("not a JSON object: expected a model's config.json")?;
    let kinds = layers::kinds(model)?;
    check_known(model, &kinds)?;
    let mut all = Vec::new();
    for (number, kind) in kinds.iter().enumerate() {
        all.extend(caches::of_layer(model, Some(number), *kind, dtype)?);
    }
    if mtp {
        for kind in layers::draft_kinds(model)? {
            all.extend(caches::of_layer(model, None, kind, dtype)?);
        }
    }
    // Without full attention, weft stores the windows of every block.
    if !all.iter().any(|cache| matches!(cache, LayerCache::Full { .. })) {
        for cache in &mut all {
            if let LayerCache::Window { bytes, .. } = *cache {
                *cache = LayerCache::Full { bytes, heads: f64::INFINITY };
            }
        }
    }
    let size = KvSize(all);
    ensure!(size.token_bytes(1) > 0.0, "no layer has attention");
    Ok(size)
}

/// Refuses a model with signs of caches that would not be counted.
fn check_known(model: Fields<'_>, kinds: &[Kind]) -> anyhow::Result<()> {
    let mut signs = vec!["sparse_attention", "attn_type", "block_configs", "cross_attention_layers"];
    if !kinds.contains(&Kind::Recurrent) {
        signs.extend(["mamba", "ssm_", "linear_", "conv_"]);
    }
    if !model.is("deepseek_v4") {
        signs.push("compress_r");
        signs.extend(model.get("kv_lora_rank").is_none().then_some("index_"));
    }
    match model.names().find(|name| signs.iter().any(|sign| name.starts_with(sign))) {
        Some(name) => bail!("`{name}` belongs to a kind of layer whose size is not known"),
        None => Ok(()),
    }
}
