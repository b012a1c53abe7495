//! Asks an engine for the usage of a stream, which OpenAI's chats and completions have only with
//! `stream_options.include_usage`.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use weft_engines::endpoint::Endpoint;
use weft_engines::pieces::Pieces;
use weft_engines::upstream::{Bodies, EngineRequest};

const PATHS: [&str; 4] = ["/v1/chat/completions", "/v1/completions", "/invocations", "/inference/v1/generate"];
const NAME: &str = "\"stream_options\"";
const MEMBER: &str = r#""stream_options":{"include_usage":true}"#;
/// Largest body that is parsed and copied to change the client's own `stream_options`, which takes some milliseconds.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// A request for a stream, changed so that the endpoint reports the usage; `None`: it does so anyway, or may not
/// understand that.
pub(crate) fn with_usage(request: &EngineRequest, endpoint: &Endpoint) -> Option<Box<EngineRequest>> {
    if !PATHS.contains(&request.path.path()) || !endpoint.program()?.reports_usage_on_request() {
        return None;
    }
    let Bodies { salted, plain, salt } = &request.body;
    let Some(theirs) = plain.after(NAME) else { return Some(Box::new(request.with(MEMBER))) };
    let value = theirs.trim_ascii_start().strip_prefix(b":")?;
    let options: Value = serde_json::Deserializer::from_slice(value).into_iter().next()?.ok()?;
    if asks_for_usage(&options) || plain.bytes() > COPIED_BYTES_MAX {
        return None;
    }
    let body = Bodies { salted: changed(salted)?, plain: changed(plain)?, salt: salt.clone() };
    Some(Box::new(EngineRequest { body, ..request.clone() }))
}

/// Engines take texts and numbers for booleans, too.
fn asks_for_usage(options: &Value) -> bool {
    let is_set = |name| !matches!(options[name], Value::Null | Value::Bool(false));
    is_set("include_usage") || is_set("continuous_usage_stats")
}

/// A body in which the name of `stream_options` occurs, with `include_usage`.
fn changed(body: &Pieces) -> Option<Pieces> {
    #[derive(Deserialize)]
    struct Body<'b> {
        #[serde(borrow, default, deserialize_with = "even_null")]
        stream_options: Option<&'b RawValue>,
    }
    fn even_null<'b, D: Deserializer<'b>>(value: D) -> Result<Option<&'b RawValue>, D::Error> {
        Deserialize::deserialize(value).map(Some)
    }
    let whole = body.read().copy_to_bytes(body.bytes());
    let Body { stream_options } = serde_json::from_slice(&whole).ok()?;
    // Otherwise, the name is that of something else, such as a tool's parameter.
    let Some(theirs) = stream_options.map(RawValue::get) else { return Some(body.with(MEMBER)) };
    let mut options: Value = serde_json::from_str(theirs).ok()?;
    if asks_for_usage(&options) || !(options.is_object() || options.is_null()) {
        return None;
    }
    options["include_usage"] = Value::Bool(true);
    let start = theirs.as_ptr().addr() - whole.as_ptr().addr();
    Some(Pieces::around(whole.slice(..start), Bytes::from(options.to_string()), whole.slice(start + theirs.len()..)))
}
