//! Recognises the event by which an engine ends a stream that it cannot finish. Its status has long been 200 by then.

use memchr::memchr;
use serde_json::Value;

/// Whether such an event has this colon, and is no error of the client's. A model cannot write one: in a JSON string,
/// quotes and line breaks are escaped.
pub(super) fn is_server_error(before: &[u8], value: &[u8]) -> bool {
    let line = || value[..memchr(b'\n', value).unwrap_or(value.len())].trim_ascii_end();
    if before.ends_with(b"data") && value.starts_with(b"{\"error\"") {
        let event: Value = serde_json::from_slice(line()).unwrap_or_default();
        return !event["error"].is_null() && !matches!(event["error"]["code"].as_u64(), Some(400..500));
    }
    // Anthropic's API, and `/v1/responses`.
    (before == b"event" || before.ends_with(b"\nevent")) && matches!(line(), b"error" | b"response.failed")
}

#[cfg(test)]
mod tests {
    use crate::usage::Meter;

    #[test]
    fn only_an_engines_own_failure_counts() {
        for (event, expected) in [
            (r#"data: {"error": {"message": "EngineCore is dead", "code": 500}}"#, true),
            (r#"data:{"error":"out of memory"}"#, true),
            ("event: error\r\ndata: {}", true),
            ("event: response.failed\ndata: {}", true),
            (r#"data: {"error": {"message": "too long", "code": 400}}"#, false),
            (r#"data: {"error": null}"#, false),
            (r#"data: {"tools": [{"properties": {"error": {"code": 500}}}]}"#, false),
            (r#"data: {"text": "\nevent: error\ndata: {\"error\": {}}"}"#, false),
        ] {
            let mut meter = Meter::new(true);
            meter.push(format!("data: {{}}\n\n{event}\n\ndata: [DONE]\n\n").as_bytes());
            assert_eq!(meter.has_server_error, expected, "{event}");
        }
    }
}
