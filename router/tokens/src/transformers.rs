//! Adjusts tokenizers where `transformers` 5 does not follow `tokenizer.json`.
//!
//! Some of its tokenizer classes take vocabulary, merges and post-processor from the file, and define the rest
//! themselves. For most models the result is the same. The exceptions are:
//! - Llama 2: published files put a `▁` before every text between two special tokens, but its class only before the
//!   first;
//! - SmolLM2, StarCoder 2 and others that name GPT-2's class: the class splits texts as GPT-2 did, but their files do
//!   not.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use tokenizers::{AddedToken, ModelWrapper, NormalizerWrapper, PreTokenizerWrapper, Tokenizer};

use crate::exceptions::{Exception, UNCLEAR};

/// Model types that are read as the file says, whatever class they name. `transformers` 5.19 lists them with
/// `TokenizersBackend` or `MistralCommonBackend` in `TOKENIZER_MAPPING_NAMES` of `models/auto/tokenization_auto.py`;
/// the last three are from vLLM 0.32's `tokenizers/registry.py`.
const AS_THE_FILE: &str = "
    EvollaModel arctic aria bigbird_pegasus camembertv2-base canary chameleon chatlm cohere_asr deepseek_ocr
    deepseek_ocr2 deepseek_v2 deepseek_v3 deepseek_v32 deepseek_v4 deepseek_vl deepseek_vl_hybrid deepseek_vl_v2
    ernie4_5 ernie4_5_moe flex_olmo fuyu glm glm4 glm4_moe glm4_moe_lite glm4v glm4v_moe glm_image glmasr got_ocr2
    gpt_bigcode granite granitemoe granitemoehybrid granitemoeshared h2ovl_chat hyperclovax hyperclovax_vlm internlm2
    jamba janus kimi_k25 kimi_linear kosmos-2 llava llava_next mimo_v2_flash minicpm3 minicpmv minicpmv4_6
    minicpmv4_7 minimax_m2 ministral ministral3 mistral mistral3 mixtral modernbert modernbert-decoder molmo molmo2
    nemotron nvfp4 nystromformer olmo2 olmo3 olmo_hybrid opencua openvla paddleocr_vl pegasus_x persimmon phi3 phi3_v
    phimoe pix2struct pixtral smolvlm stablelm step3_vl step3p5 umt5 vipllava voxtral voxtral_realtime xlm-roberta-xl
    step3p7 unlimited-ocr unlimited_ocr";

/// Class names that define nothing themselves. The first means that no class is named.
const PLAIN: [&str; 4] = ["", "TokenizersBackend", "PreTrainedTokenizer", "BloomTokenizer"];

const QWEN_2: &str =
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";
const QWEN_3_5: &str = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?[\p{L}\p{M}]+|\p{N}| ?[^\s\p{L}\p{M}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";

/// The tokenizer that the model's class creates from a file, without added tokens. `None` if the class follows the
/// file. `config` is `tokenizer_config.json`, `model` is `config.json`.
///
/// # Errors
/// The exception that applies to the model, if its tokenizer cannot be determined.
pub(crate) fn by_class(file: &Tokenizer, config: &Json, model: &Json) -> Result<Option<Tokenizer>, &'static Exception> {
    let class = class(config, model);
    if PLAIN.contains(&class) {
        return Ok(None);
    }
    let parts = parts(class, config).ok_or(&UNCLEAR)?;
    // Without a type, the model may also be one that is read as the file says.
    let has_type = model["model_type"].is_string();
    let splits = |tokenizer: &Tokenizer| json!([tokenizer.get_normalizer(), tokenizer.get_pre_tokenizer()]);
    match make(file, class, parts) {
        None if has_type => Err(&UNCLEAR),
        Some(made) if !has_type && splits(&made) != splits(file) => Err(&UNCLEAR),
        made => Ok(made),
    }
}

/// Replaces a tokenizer with the one that was made [by its class](by_class), and adds missing tokens. Returns whether
/// the tokenizer has changed.
///
/// # Errors
/// If the tokens cannot be added.
pub(crate) fn adapt(tokenizer: &mut Tokenizer, made: Option<Tokenizer>, config: &Json) -> tokenizers::Result<bool> {
    let listed = config.get("added_tokens_decoder").cloned().unwrap_or_default();
    // In the order of their ids, since new tokens are numbered in the order in which they are added.
    let mut added: BTreeMap<u32, AddedToken> = serde_json::from_value(listed).unwrap_or_default();
    let is_made = made.is_some();
    if let Some(made) = made {
        if added.is_empty() {
            added = tokenizer.get_added_tokens_decoder().into_iter().collect();
        }
        *tokenizer = made;
    }
    Ok(tokenizer.add_tokens(added.into_values())? > 0 || is_made)
}

/// The class that reads a model's tokenizer: the one that the model names, unless `transformers` overrides it by the
/// model's type (`MODELS_WITH_INCORRECT_HUB_TOKENIZER_CLASS`, in the same file).
fn class<'c>(config: &'c Json, model: &Json) -> &'c str {
    match model["model_type"].as_str() {
        Some("hyperclovax_vision_v2") => "GPT2Tokenizer",
        Some("qwen2") => "Qwen2Tokenizer",
        Some("qwen3_5" | "qwen3_5_moe" | "qwen3_5_moe_text" | "qwen4_exp") => "Qwen3_5Tokenizer",
        Some(other) if AS_THE_FILE.split_whitespace().any(|name| name == other) => "TokenizersBackend",
        _ => config["tokenizer_class"].as_str().unwrap_or_default().trim_end_matches("Fast"),
    }
}

/// Normalizer and pre-tokenizer that a class defines (`models/*/tokenization_*.py`). `None` for a class that is not
/// supported here, such as BERT's, or a model's own.
fn parts(class: &str, config: &Json) -> Option<[Json; 2]> {
    let prefix = config["add_prefix_space"].as_bool();
    // `trim_offsets` does not affect the tokens. It is set as in published files.
    let bytes = |regex: bool| {
        let prefix = prefix == Some(true);
        json!({"type": "ByteLevel", "add_prefix_space": prefix, "trim_offsets": regex, "use_regex": regex})
    };
    let sequence = |first: Json, last: Json| json!({"type": "Sequence", "pretokenizers": [first, last]});
    let words =
        |regex: &str| json!({"type": "Split", "pattern": {"Regex": regex}, "behavior": "Isolated", "invert": false});
    let nfc = json!({"type": "NFC"});
    Some(match class {
        "GPT2Tokenizer" | "CodeGenTokenizer" => [Json::Null, bytes(true)],
        "GPTNeoXTokenizer" => [nfc, bytes(true)],
        "CohereTokenizer" => [nfc, sequence(json!({"type": "Digits", "individual_digits": true}), bytes(true))],
        "Qwen2Tokenizer" => [nfc, sequence(words(QWEN_2), bytes(false))],
        "Qwen3_5Tokenizer" => [nfc, sequence(words(QWEN_3_5), bytes(false))],
        "GemmaTokenizer" => [
            json!({"type": "Replace", "pattern": {"String": " "}, "content": "▁"}),
            json!({"type": "Split", "pattern": {"String": " "}, "behavior": "MergedWithPrevious", "invert": false}),
        ],
        "LlamaTokenizer" | "CodeLlamaTokenizer" => {
            let prepends = match prefix {
                Some(false) => "never",
                _ if class == "LlamaTokenizer" && config["legacy"] == true => "always",
                _ => "first",
            };
            [Json::Null, json!({"type": "Metaspace", "replacement": "▁", "prepend_scheme": prepends, "split": false})]
        }
        _ => return None,
    })
}

/// The tokenizer that a class creates from a file and its own parts. `None` if the class does not support the
/// vocabulary.
fn make(file: &Tokenizer, class: &str, [normalizer, pre_tokenizer]: [Json; 2]) -> Option<Tokenizer> {
    let ModelWrapper::BPE(mut model) = file.get_model().clone() else { return None };
    // DeepSeek's models name this class although their vocabularies consist of bytes, for which it would drop all
    // spaces. `transformers` recognises these models by the names of their repositories, but vLLM 0.32 passes it paths.
    if class == "LlamaTokenizer" && file.token_to_id("▁").is_none() {
        return None;
    }
    (model.unk_token, model.byte_fallback, model.ignore_merges) = (None, true, false);
    let mut made = Tokenizer::new(model);
    made.with_normalizer(serde_json::from_value::<Option<NormalizerWrapper>>(normalizer).ok()?).ok()?;
    made.with_pre_tokenizer(serde_json::from_value::<Option<PreTokenizerWrapper>>(pre_tokenizer).ok()?);
    made.with_post_processor(file.get_post_processor().filter(|_| class != "GPTNeoXTokenizer").cloned());
    made.with_decoder(file.get_decoder().cloned());
    Some(made)
}
