//! Compares prompts with those that a real vLLM created (`tests/engines/prompts.py`), for templates in the shapes of
//! public ones.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use weft_tokens::ModelFiles;

#[derive(Deserialize)]
struct Case {
    path: String,
    /// Kept as text, because the order of keys matters.
    body: Box<RawValue>,
    prompts: BTreeMap<String, Prompt>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Prompt {
    Tokens(Vec<u32>),
    Refused(String),
}

/// The shipped tokenizer, changed to add a token at the beginning if special tokens are requested.
fn files(template: &str) -> ModelFiles {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../weft/assets/sim-8b");
    let mut tokenizer: Value =
        serde_json::from_str(&fs::read_to_string(folder.join("tokenizer.json")).unwrap()).unwrap();
    let token = "<|endoftext|>";
    let sequence = |id: &str| json!({"Sequence": {"id": id, "type_id": 0}});
    tokenizer["post_processor"] = json!({
        "type": "TemplateProcessing",
        "single": [{"SpecialToken": {"id": token, "type_id": 0}}, sequence("A")],
        "pair": [sequence("A"), sequence("B")],
        "special_tokens": {token: {"id": token, "ids": [0], "tokens": [token]}},
    });
    let config = json!({"chat_template": template, "bos_token": token, "eos_token": "<|im_end|>", "pad_token": token});
    ModelFiles::from_parts(&tokenizer.to_string(), &config.to_string()).unwrap()
}

#[test]
fn prompts_are_those_of_a_real_vllm() {
    let home = std::env::var_os("PROMPTS").map(PathBuf::from);
    let home = home.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/prompts"));
    let text = fs::read_to_string(home.join("prompts.json")).unwrap();
    let cases: Vec<Case> = serde_json::from_str(&text).unwrap();
    let mut differences = Vec::new();
    let mut same = 0;
    for name in cases[0].prompts.keys() {
        let files = files(&fs::read_to_string(home.join(format!("templates/{name}.jinja"))).unwrap());
        for case in &cases {
            let body = case.body.get();
            let ours = match case.path.as_str() {
                "/v1/chat/completions" => files.chat_prompt(body.as_bytes()),
                "/v1/completions" => files.completion_prompt(body.as_bytes()),
                "/v1/messages" => files.messages_prompt(body.as_bytes()),
                "/v1/responses" => files.responses_prompt(body.as_bytes()),
                other => panic!("{other}"),
            };
            match (&case.prompts[name], ours) {
                (Prompt::Tokens(theirs), Ok(ours)) if *theirs == ours => same += 1,
                // Our result does not matter, because the engine will refuse the request.
                (Prompt::Refused(reason), _) => assert!(!reason.is_empty()),
                (Prompt::Tokens(theirs), ours) => {
                    let ours = ours.map(|ours| files.decode(&ours).unwrap());
                    differences.push(format!(
                        "{name} {} {body}\n theirs {:?}\n ours {ours:?}",
                        case.path,
                        files.decode(theirs).unwrap()
                    ));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n"));
    assert!(same >= cases.len(), "{same} only");
}
