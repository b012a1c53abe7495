//! The tool that an answer calls, found while the answer passes.
//!
//! | API | part of the answer |
//! |---|---|
//! | OpenAI's chats | `"function":{"name":"bash",`, or `"custom"` in place of `"function"` |
//! | Anthropic's messages | `"type":"tool_use","id":"1","name":"bash",` |
//! | OpenAI's responses | `"name":"bash","type":"function_call",`, or `"custom_tool_call"`; in either order |
//! | the same, for tools that the API defines and the client runs | `"type":"apply_patch_call"` |
//!
//! Tools that the engine runs itself, such as `mcp_call` and `web_search_call`, do not count: no request follows them.
//! The types are those of `openai` 3.76.1. A name in plain quotes cannot be a text of the model:
//! inside a JSON string, its quotes would be escaped.

use std::sync::LazyLock;

use memchr::memmem::{self, Finder};
use memchr::{memchr, memrchr};

/// Longest name in bytes, as OpenAI's API has it; of longer ones, only so much counts.
const NAME_MAX: usize = 64;
/// Longest distance in bytes between a name and what shows that it is one of a called tool: an id is between the two.
const NEAR: usize = 128;

/// Types of calls in OpenAI's responses that have a `name`.
const NAMED_CALLS: [&[u8]; 2] = [b"\"function_call\"", b"\"custom_tool_call\""];
/// Tools whose calls have no `name`, but a type of their own: the tool's name and `_call`.
const BUILT_IN: [&[u8]; 5] = [b"apply_patch", b"computer", b"local_shell", b"shell", b"tool_search"];

static NAME: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"name\""));
static CALL: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("_call\""));

/// Name of the last tool that is called in this part of an answer.
pub(crate) fn called_tool(answer: &[u8]) -> Option<&[u8]> {
    let named = NAME.find_iter(answer).filter_map(|at| Some((at, named_call(answer, at)?)));
    let built_in = CALL.find_iter(answer).filter_map(|at| {
        let is_it = |tool: &&[u8]| answer[..at].strip_suffix(*tool).is_some_and(|before| before.ends_with(b"\""));
        Some((at, BUILT_IN.into_iter().find(is_it)?))
    });
    named.last().max(built_in.last()).map(|(_, name)| name)
}

/// Value of the `name` at this position, if it is that of a called tool.
fn named_call(answer: &[u8], at: usize) -> Option<&[u8]> {
    let before = &answer[at.saturating_sub(NEAR)..at];
    let value = answer[at + NAME.needle().len()..].trim_ascii_start().strip_prefix(b":")?;
    let value = value.trim_ascii_start().strip_prefix(b"\"")?;
    let (name, after) = value.split_at(memchr(b'"', value)?);
    let has_type = |bytes: &[u8]| NAMED_CALLS.iter().any(|kind| memmem::find(bytes, kind).is_some());
    // The tools that were offered follow in a list of their own.
    let same_list = memrchr(b'[', before).map_or(before, |start| &before[start..]);
    let is_called = before.trim_ascii_end().strip_suffix(b"{").is_some_and(ends_with_call)
        || memmem::find(before, b"\"tool_use\"").is_some()
        || has_type(same_list)
        || has_type(&after[..after.len().min(NEAR)]);
    is_called.then(|| &name[..name.len().min(NAME_MAX)])
}

/// Whether these bytes end with the name of a member that has a call in a chat.
fn ends_with_call(bytes: &[u8]) -> bool {
    let Some(name) = bytes.trim_ascii_end().strip_suffix(b":").map(<[u8]>::trim_ascii_end) else { return false };
    name.ends_with(b"\"function\"") || name.ends_with(b"\"custom\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn called(answer: &str) -> Option<&str> {
        called_tool(answer.as_bytes()).map(|name| std::str::from_utf8(name).unwrap())
    }

    #[test]
    fn the_called_tool_is_found_in_each_api() {
        for answer in [
            r#"data: {"choices":[{"delta":{"tool_calls":[{"id":"1","type":"function","index":0,"function":{"name":"bash","arguments":""}}]}}]}"#,
            r#"{"message": {"tool_calls": [{"function": {"name": "make", "arguments": "{\"name\":\"x\"}"}}, {"function" : { "name" : "bash"}}]}}"#,
            r#"{"type":"content_block_start","content_block":{"type":"tool_use","id":"toolu_1","name":"bash","input":{}}}"#,
            r#"{"output":[{"arguments":"{}","call_id":"1","name":"bash","type":"function_call"}],"tools":[{"name":"make","parameters":{},"type":"function"}]}"#,
            r#"{"item":{"call_id":"1","input":"ls","name":"bash","type":"custom_tool_call","id":"ctc_1"}}"#,
            r#"{"output":[{"type":"custom_tool_call","call_id":"1","name":"bash","input":""}],"tools":[{"name":"make"}]}"#,
            r#"{"message":{"tool_calls":[{"id":"1","type":"custom","custom":{"name":"bash","input":"ls"}}]}}"#,
        ] {
            assert_eq!(called(answer), Some("bash"), "{answer}");
        }
        for tool in ["apply_patch", "local_shell", "shell", "tool_search"] {
            let answer = format!(r#"{{"output":[{{"name":"bash","type":"function_call"}},{{"type":"{tool}_call"}}]}}"#);
            assert_eq!(called(&answer), Some(tool));
        }
    }

    #[test]
    fn texts_and_offered_tools_are_not_called() {
        for answer in [
            r#"{"choices":[{"delta":{"content":"\"function\":{\"name\":\"bash\"}"}}]}"#,
            r#"{"response":{"tools":[{"name":"bash","parameters":{},"type":"function"}],"tool_choice":"auto"}}"#,
            r#"{"output":[{"name":"search","type":"mcp_call"},{"type":"web_search_call"}],"tools":[{"type":"shell"}]}"#,
            r#"{"tools":[{"name":"apply_patch","type":"custom"}]}"#,
            r#"{"function":{"name"#,
            r#"{"function":{"name":null}}"#,
            r#"{"function":{"name":"ba"#,
        ] {
            assert_eq!(called(answer), None, "{answer}");
        }
        let long = format!(r#"{{"function":{{"name":"{}"}}}}"#, "x".repeat(1000));
        assert_eq!(called(&long).unwrap().len(), NAME_MAX);
    }
}
