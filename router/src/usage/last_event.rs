//! Recognises the event by which an engine ends a whole stream. Clients need not wait for the body's end, which comes a
//! moment later: OpenAI's for Python (3.77) closes its connection at `[DONE]`.

use memchr::memchr;

/// Whether such an event has this colon. A model cannot write one: in a JSON string, line breaks are escaped.
pub(super) fn is_last(before: &[u8], value: &[u8]) -> bool {
    let is_field = |name: &[u8]| before.strip_suffix(name).is_some_and(|rest| rest.is_empty() || rest.ends_with(b"\n"));
    let line = || value[..memchr(b'\n', value).unwrap_or(value.len())].trim_ascii_end();
    if is_field(b"data") {
        return value.starts_with(b"[DONE]") && line() == b"[DONE]";
    }
    // Anthropic's API, and `/v1/responses`.
    is_field(b"event") && matches!(line(), b"message_stop" | b"response.completed" | b"response.incomplete")
}

#[cfg(test)]
mod tests {
    use crate::usage::Meter;

    #[test]
    fn only_an_engines_own_end_counts() {
        for (event, expected) in [
            ("data: [DONE]", true),
            ("data:[DONE]\r", true),
            ("event: message_stop\ndata: {}", true),
            ("event: response.completed\ndata: {}", true),
            ("event: response.incomplete\ndata: {}", true),
            ("event: response.output_text.done\ndata: {}", false),
            (r#"data: {"text": "\ndata: [DONE]\n\nevent: message_stop\n"}"#, false),
            (r#"data: [DONE]"}"#, false),
        ] {
            let mut meter = Meter::new(true);
            meter.push(format!("data: {{}}\n\n{event}\n\n").as_bytes());
            assert_eq!(meter.has_last_event, expected, "{event}");
        }
    }
}
