//! A model's chat template: it is refused when it is loaded, or else rendered or refused in bounded time.

use serde_json::json;
use weft_tokens::ModelFiles;

const TOKENIZER: &str =
    r#"{"version":"1.0","added_tokens":[],"model":{"type":"WordLevel","vocab":{"a":0},"unk_token":"a"}}"#;
const CHAT: &[u8] = br#"{"messages":[{"role":"system","content":"Be brief."},{"role":"user","content":[{"type":"text","text":"Hi"}]}],"tools":[{"type":"function","function":{"name":"f"}}]}"#;

pub(super) fn check(template: &str) {
    let config = json!({ "chat_template": template, "eos_token": "</s>" }).to_string();
    if let Ok(files) = ModelFiles::from_parts(TOKENIZER, &config) {
        let _ = files.chat_prompt(CHAT);
    }
}
