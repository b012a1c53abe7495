//! Tests of what counts as the same content.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;

fn outline_of(body: &str) -> Outline {
    Outline::of(7, &Scan::parse(body.as_bytes()).unwrap())
}

fn outline(body: &Value) -> Outline {
    outline_of(&body.to_string())
}

/// The fingerprint of all content.
fn end(outline: &Outline) -> u64 {
    outline.ends.last().unwrap().fingerprint
}

fn said(content: &Value) -> Outline {
    outline(&json!({"messages": [{"role": "user", "content": content}]}))
}

#[test]
fn an_agents_conversation_is_the_same_in_all_apis() {
    let schema = json!({"type": "object", "properties": {"path": {"type": "string"}}});
    let arguments = r#"{ "lines": 2.0, "path": "caf\u00e9" }"#;
    let url = "data:image/png;base64,AAAA";
    let chat = json!({
        "tools": [{"type": "function", "function": {"name": "read", "description": "Reads", "parameters": schema}}],
        "messages": [
            {"role": "developer", "content": "Be brief."},
            {"role": "user", "content": [{"type": "text", "text": "See"}, {"type": "image_url", "image_url": {"url": url}}]},
            {"role": "assistant", "content": "Well.", "reasoning_content": "Hm", "tool_calls": [
                {"id": "1", "type": "function", "function": {"name": "read", "arguments": arguments}}]},
            {"role": "tool", "tool_call_id": "1", "content": "milk"},
        ],
    });
    let messages = json!({
        "tools": [{"name": "read", "description": "Reads", "input_schema": schema, "cache_control": {"type": "ephemeral"}}],
        "system": [{"type": "text", "text": "x-anthropic-billing-header: cch=1;"}, {"type": "text", "text": "Be brief."}],
        "messages": [
            {"role": "user", "content": [{"type": "text", "text": "See"},
                {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AAAA"}}]},
            {"role": "assistant", "content": [{"type": "thinking", "thinking": "Other", "signature": "s"},
                {"type": "text", "text": "Well."},
                {"type": "tool_use", "id": "2", "name": "read", "input": {"path": "café", "lines": 2}}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "2", "content": [{"type": "text", "text": "milk"}]}]},
        ],
    });
    let responses = json!({
        "tools": [{"type": "function", "name": "read", "description": "Reads", "parameters": schema, "strict": null}],
        "instructions": "Be brief.",
        "input": [
            {"role": "user", "content": [{"type": "input_text", "text": "See"}, {"type": "input_image", "image_url": url, "detail": "auto"}]},
            {"type": "reasoning", "summary": [], "encrypted_content": "e"},
            {"type": "message", "role": "assistant", "status": "completed", "content": [{"type": "output_text", "text": "Well."}]},
            {"type": "function_call", "call_id": "3", "name": "read", "arguments": arguments},
            {"type": "function_call_output", "call_id": "3", "output": "milk"},
        ],
    });
    let ends = [&chat, &messages, &responses].map(|body| end(&outline(body)));
    assert_eq!(ends, [ends[0]; 3]);
    for word in ["Reads", "string", "brief", "See", "AAAA", "Well", "lines", "milk", "\"read\""] {
        let other = chat.to_string().replace(word, &word.to_uppercase().replace("AAAA", "BBBB"));
        assert_ne!(end(&outline_of(&other)), ends[0], "{word}");
    }
}

#[test]
fn spelling_does_not_count() {
    let plain = outline_of(r#"{"messages":[{"role":"user","content":"<é/😀>\n"}]}"#);
    let text = r#""\u003c\u00E9\/\ud83d\ude00>\u000a""#;
    let mark = r#""cache_control": {"type": "ephemeral"}"#;
    let body = format!(
        r#"{{ "messages": [ {{"content": [{{{mark}, "text": {text}, "type": "text"}}], "name": null, "role": "user"}} ], "prompt": null }}"#
    );
    assert_eq!(end(&outline_of(&body)), end(&plain));
    assert_eq!(end(&outline(&json!({"input": "<é/😀>\n"}))), end(&plain));
}

#[test]
fn who_says_it_counts() {
    let says = |role| end(&outline(&json!({"messages": [{"role": role, "content": "hello"}]})));
    assert_ne!(says("user"), says("assistant"));
}

#[test]
fn the_next_turn_has_the_end_and_the_chunks_of_the_last() {
    let first = json!({"role": "user", "content": "word ".repeat(300)});
    let before = outline(&json!({"messages": [first]}));
    let reply = json!({"role": "assistant", "content": "yes", "reasoning": "Let me see."});
    let after = outline(&json!({"messages": [first, reply, {"role": "user", "content": "more ".repeat(300)}]}));
    assert_eq!(after.ends[0], before.ends[0]);
    assert_eq!(after.fingerprints.common_tokens(&before.fingerprints), 5 * 64);
    let later: Vec<_> = after.ends[1..].iter().map(|end| (end.role, end.has_reasoning)).collect();
    assert_eq!(later, [(Role::Assistant, true), (Role::User, false)]);
}

#[test]
fn a_file_counts_as_its_likely_tokens_whatever_its_size() {
    let data = |bytes: usize| "/9j+".repeat(bytes / 4);
    let tokens = |part: Value| said(&json!([part])).size() / BYTES_A_TOKEN - 4;
    for url in [format!("data:image/png;base64,{}", data(3 << 20)), "https://example.org/cat.png".to_owned()] {
        assert_eq!(tokens(json!({"type": "image_url", "image_url": {"url": url}})), 1024);
        assert_eq!(tokens(json!({"image_url": url})), 1024);
    }
    assert_eq!(tokens(json!({"type": "input_audio", "input_audio": {"data": data(1 << 20), "format": "wav"}})), 1024);
    assert_eq!(tokens(json!({"type": "video_url", "video_url": {"url": "https://example.org/v"}})), 4096);
    assert_eq!(tokens(json!({"type": "document", "source": {"type": "base64", "data": data(1 << 20)}})), 4096);
    let text = "a few words ".repeat(10_000);
    assert_eq!(tokens(json!({"type": "document", "source": {"type": "text", "data": text}})), 30_000);
    assert_eq!(tokens(json!(format!("data:image/png;base64,{}", data(1 << 20)))), 1024);
}

#[test]
fn countless_files_take_bounded_memory() {
    let videos = vec![json!({"video_url": ""}); 10_000];
    assert!(said(&json!(videos)).size() < 5 << 20);
}

#[test]
fn token_ids_count_as_they_are() {
    let ids: Vec<u32> = (0..200).collect();
    let read = outline(&json!({"prompt": ids}));
    assert_eq!(
        (read.size() / BYTES_A_TOKEN, read.fingerprints),
        (200, crate::fingerprints::Fingerprints::of_tokens(7, &ids))
    );
}

#[test]
fn what_is_unknown_or_malformed_still_counts() {
    let unknown = |value| end(&said(&json!([{"type": "tool_reference", "tool_name": value}])));
    assert_ne!(unknown("a"), unknown("b"));
    let malformed = format!(r#"{{"messages": [{{"role" "user"}}, "{}"]}}"#, "a ".repeat(1000));
    assert!(outline_of(&malformed).size() > 2000);
    let deep = format!(r#"{{"tools": [{{"a": {0}{1}}}], "messages": {0}{1}}}"#, "[".repeat(500), "]".repeat(500));
    assert!(outline_of(&deep).size() > 0);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(512) })]

    /// A file stands for no more than 16 KiB, and takes some bytes of the body itself.
    #[test]
    fn no_body_causes_a_panic(pieces in proptest::collection::vec(proptest::sample::select(&[
        "{", "}", "[", "]", ",", ":", "1", "null", r#""role""#, r#""type""#, r#""content""#, r#""image""#, r#""tool_use""#,
        r#""input""#, r#""arguments""#, r#""{\"a\": [""#, r#""\ud83d""#, r#""data:;base64,""#, r#""cache_control""#,
    ][..]), 0..24)) {
        let value = pieces.concat();
        let body = format!(r#"{{"tools": [{{{value}}}], "messages": [{{{value}}}]}}"#);
        if let Ok(scan) = Scan::parse(body.as_bytes()) {
            prop_assert!(Outline::of(0, &scan).size() <= body.len() << 10);
        }
    }
}
