//! Model folders as they occur in practice: they are read as `transformers` reads them, or rejected with an
//! explanation.
//!
//! The expected ids are from `transformers` 5.19: `AutoTokenizer.from_pretrained(FOLDER)` with the same files, then
//! `encode(TEXT, add_special_tokens=False)` or `apply_chat_template(MESSAGES, return_dict=False)`.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_tokens::{ModelFiles, TokensError};

/// A folder with these files, and with the shipped tokenizer unless `files` has another one.
fn folder(files: &[(&str, Value)]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../weft/assets/sim-8b/tokenizer.json");
    fs::copy(shipped, folder.path().join("tokenizer.json")).unwrap();
    for (name, content) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content.as_str().map_or_else(|| content.to_string(), str::to_owned)).unwrap();
    }
    folder
}

fn chat(files: &ModelFiles, more: &Value) -> Result<Vec<u32>, TokensError> {
    let mut body = json!({"messages": [{"role": "user", "content": "Hi"}]});
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    files.chat_prompt(body.to_string().as_bytes())
}

fn added(token: &str) -> Value {
    json!({"content": token, "single_word": false, "lstrip": false, "rstrip": false, "normalized": false, "special": true})
}

/// A `tokenizer.json` like that of Llama 2.
fn sentence_pieces() -> Value {
    let special = ["<unk>", "<s>", "</s>"].into_iter().enumerate().map(|(id, token)| {
        let mut token = added(token);
        token["id"] = json!(id);
        token
    });
    let space = json!({"type": "Replace", "pattern": {"String": " "}, "content": "▁"});
    json!({
        "version": "1.0",
        "added_tokens": special.collect::<Vec<_>>(),
        "normalizer": {"type": "Sequence", "normalizers": [{"type": "Prepend", "prepend": "▁"}, space]},
        "model": {
            "type": "BPE", "unk_token": "<unk>", "fuse_unk": true, "byte_fallback": true, "merges": ["▁ a"],
            "vocab": {"<unk>": 0, "<s>": 1, "</s>": 2, "▁": 3, "a": 4, "▁a": 5, "b": 6},
        },
    })
}

#[test]
fn llama_2_is_read_by_its_class_and_not_by_its_file() {
    let body = json!({"prompt": "a<s>a a</s>b", "add_special_tokens": false}).to_string();
    let class = |name: &str| json!({"tokenizer_class": name});
    for (config, model, ids) in [
        (class("LlamaTokenizer"), "llama", vec![5, 1, 4, 5, 2, 6]),
        (json!({"tokenizer_class": "LlamaTokenizerFast", "legacy": true}), "llama", vec![5, 1, 5, 5, 2, 3, 6]),
        (json!({"tokenizer_class": "LlamaTokenizer", "add_prefix_space": false}), "llama", vec![4, 1, 4, 5, 2, 6]),
        (class("PreTrainedTokenizerFast"), "llama", vec![5, 1, 5, 5, 2, 3, 6]),
        (class("LlamaTokenizer"), "mistral", vec![5, 1, 5, 5, 2, 3, 6]),
        (json!({"tokenizer_class": "CodeLlamaTokenizer", "legacy": true}), "llama", vec![5, 1, 4, 5, 2, 6]),
        (class("GemmaTokenizer"), "gemma3_text", vec![4, 1, 4, 5, 2, 6]),
    ] {
        let named = format!("{config} {model}");
        let folder = folder(&[
            ("tokenizer.json", sentence_pieces()),
            ("tokenizer_config.json", config),
            ("config.json", json!({"model_type": model})),
        ]);
        let files = ModelFiles::load(folder.path()).unwrap();
        assert_eq!(files.completion_prompt(body.as_bytes()).unwrap(), ids, "{named}");
        // Without `config.json`, the tokenizer cannot be determined.
        fs::remove_file(folder.path().join("config.json")).unwrap();
        let tokens = ModelFiles::load(folder.path()).unwrap().completion_prompt(body.as_bytes());
        assert_eq!(tokens.is_ok(), named.contains("PreTrained"), "{named}: {tokens:?}");
    }
}

/// A `tokenizer.json` like that of SmolLM2, which splits digits. Its merges cover everything that some class splits.
fn bytes() -> Value {
    let tokens = ["a", "Ġ", "1", "2", "x", "e", "Ì", "ģ", "Ã", "©", "ĠĠ", "Ġ1", "12", "xÌ"];
    let vocabulary: BTreeMap<_, _> = tokens.into_iter().zip(0..).collect();
    let digits = json!({"type": "Digits", "individual_digits": true});
    let words = json!({"type": "ByteLevel", "add_prefix_space": false, "trim_offsets": true});
    json!({
        "version": "1.0",
        "added_tokens": [],
        "pre_tokenizer": {"type": "Sequence", "pretokenizers": [digits, words]},
        "model": {"type": "BPE", "vocab": vocabulary, "merges": ["Ġ Ġ", "Ġ 1", "1 2", "x Ì"]},
    })
}

#[test]
fn texts_are_split_by_the_class_that_reads_the_model() {
    let body = json!({"prompt": "a  12x\u{301}e\u{301}", "add_special_tokens": false}).to_string();
    let as_the_file = vec![0, 10, 2, 3, 4, 6, 7, 5, 6, 7];
    for (class, model, ids) in [
        ("PreTrainedTokenizerFast", "llama", as_the_file.clone()),
        ("LlamaTokenizerFast", "deepseek_v3", as_the_file.clone()),
        ("GPT2Tokenizer", "granite", as_the_file),
        ("GPT2Tokenizer", "llama", vec![0, 1, 11, 3, 4, 6, 7, 5, 6, 7]),
        ("CodeGenTokenizer", "phi", vec![0, 1, 11, 3, 4, 6, 7, 5, 6, 7]),
        ("GPTNeoXTokenizerFast", "gpt_neox", vec![0, 1, 11, 3, 4, 6, 7, 8, 9]),
        ("CohereTokenizerFast", "cohere", vec![0, 10, 2, 3, 4, 6, 7, 8, 9]),
        ("Qwen2Tokenizer", "qwen3", vec![0, 1, 1, 2, 3, 4, 6, 7, 8, 9]),
        ("LlamaTokenizerFast", "qwen2", vec![0, 1, 1, 2, 3, 4, 6, 7, 8, 9]),
        ("Qwen2Tokenizer", "qwen3_5", vec![0, 1, 1, 2, 3, 13, 7, 8, 9]),
        // The tokenizer cannot be determined: for the first, it depends on whether an engine knows the repository's
        // name.
        ("LlamaTokenizerFast", "llama", vec![]),
        ("BertTokenizer", "gpt2", vec![]),
    ] {
        let folder = folder(&[
            ("tokenizer.json", bytes()),
            ("tokenizer_config.json", json!({"tokenizer_class": class})),
            ("config.json", json!({"model_type": model})),
        ]);
        let tokens = ModelFiles::load(folder.path()).unwrap().completion_prompt(body.as_bytes());
        assert_eq!(tokens.unwrap_or_default(), ids, "{class} {model}");
    }
}

/// Where `tokenizers` 1.0 differs from the engines' release: it normalises the first two texts, and refuses the last
/// tokenizer (`docs/adr/0030`).
#[test]
fn texts_are_normalised_and_split_as_by_the_engines_release_of_tokenizers() {
    let shipped = include_str!("../../../../weft/assets/sim-8b/tokenizer.json");
    let class = |name: &str| json!({"tokenizer_class": name});
    let with_prefix = json!({"tokenizer_class": "CohereTokenizer", "add_prefix_space": true});
    let telugu = vec![159, 111, 246, 159, 112, 238, 159, 111, 123];
    for (normalizer, config, model, text, ids) in [
        (Value::Null, class("Qwen2Tokenizer"), "qwen3", "\u{c15}\u{c4d}\u{c3c}", telugu),
        (json!({"type": "NFKC"}), class("PreTrainedTokenizerFast"), "llama", "\u{32ff}", vec![162, 236, 126]),
        (Value::Null, with_prefix, "cohere", "a1", vec![3742, 3759]),
    ] {
        let mut tokenizer: Value = serde_json::from_str(shipped).unwrap();
        tokenizer["normalizer"] = normalizer;
        let folder = folder(&[
            ("tokenizer.json", tokenizer),
            ("tokenizer_config.json", config),
            ("config.json", json!({"model_type": model})),
        ]);
        assert_eq!(ModelFiles::load(folder.path()).unwrap().encode(text).unwrap(), ids, "{model}");
    }
}

#[test]
fn tokens_and_templates_may_be_in_separate_files() {
    let newer = folder(&[
        ("tokenizer_config.json", json!({"added_tokens_decoder": {"4096": added("<new>")}, "chat_template": "old"})),
        ("chat_template.jinja", json!("<new>")),
        ("additional_chat_templates/tool_use.jinja", json!("<new><new>")),
    ]);
    let files = ModelFiles::load(newer.path()).unwrap();
    assert_eq!(chat(&files, &json!({})).unwrap(), [4096]);
    assert_eq!(chat(&files, &json!({"tools": [{"function": {"name": "f"}}]})).unwrap(), [4096, 4096]);
    let template = "{{ eos_token }}{{ image_token }}";
    let own = json!({"image_token": "<|im_start|>"});
    let older = folder(&[
        ("tokenizer_config.json", json!({"chat_template": template, "extra_special_tokens": own})),
        ("special_tokens_map.json", json!({"eos_token": "<|im_end|>"})),
    ]);
    assert_eq!(chat(&ModelFiles::load(older.path()).unwrap(), &json!({})).unwrap(), [2, 1]);
}

/// As in the code of vLLM 0.32: `vllm/tokenizers/registry.py` and `vllm/config/model.py`.
#[test]
fn prompts_that_engines_create_with_their_own_code_are_unsupported() {
    let config = ("tokenizer_config.json", json!({"chat_template": "x"}));
    let architecture = |name: &str| ("config.json", json!({"architectures": [name]}));
    let [tekken, params, weights] = ["tekken.json", "params.json", "model.safetensors"].map(|name| (name, json!({})));
    // This is how Python writes these numbers.
    let limits = r#"{"limits": [-Infinity, NaN, Infinity], "architectures": ["DeepseekV32ForCausalLM"]}"#;
    for (files, chats, texts) in [
        (vec![config.clone(), architecture("DeepseekV3ForCausalLM")], true, true),
        (vec![config.clone(), architecture("DeepseekV32ForCausalLM")], false, true),
        (vec![config.clone(), architecture("KimiK3ForConditionalGeneration")], false, true),
        (vec![config.clone(), ("config.json", json!(limits))], false, true),
        (vec![config.clone(), ("config.json", json!("{\"architectures\": "))], true, true),
        (vec![config.clone(), tekken.clone(), params.clone()], false, false),
        (vec![config.clone(), tekken.clone(), ("consolidated-00001-of-00002.safetensors", json!({}))], false, false),
        (vec![config.clone(), params.clone()], true, true),
        (vec![config, tekken, params, weights], true, true),
    ] {
        let read = ModelFiles::load(folder(&files).path()).unwrap();
        for (tokens, expected) in
            [(chat(&read, &json!({})), chats), (read.completion_prompt(br#"{"prompt": "x"}"#), texts)]
        {
            assert_eq!(tokens.is_ok(), expected, "{files:?}: {tokens:?}");
            assert!(tokens.is_ok() || matches!(tokens, Err(TokensError::Unsupported(_))), "{files:?}: {tokens:?}");
        }
    }
}

#[test]
fn the_error_for_an_unreadable_folder_says_what_to_do() {
    let without = |file: &str| {
        let folder = folder(&[(file, json!({}))]);
        fs::remove_file(folder.path().join("tokenizer.json")).unwrap();
        ModelFiles::load(folder.path()).unwrap_err().to_string()
    };
    let pointer = json!("version https://git-lfs.github.com/spec/v1\noid sha256:0\nsize 9\n");
    for (error, expected) in [
        (without("README.md"), "expected a model folder with tokenizer.json"),
        (without("tekken.json"), "save_pretrained(FOLDER)"),
        (without("vocab.json"), "save_pretrained(FOLDER)"),
        (without("snapshots/0af3/tokenizer.json"), "below snapshots"),
        (ModelFiles::load(Path::new("Qwen/Qwen3-8B")).unwrap_err().to_string(), "hf download MODEL"),
        (ModelFiles::load(folder(&[("tokenizer.json", pointer)]).path()).unwrap_err().to_string(), "git lfs pull"),
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}
