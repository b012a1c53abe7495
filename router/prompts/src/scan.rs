//! Scans a request body in one pass over its bytes, without building a tree or writing the body anew.
//!
//! Only the members of the outermost object are read. Their values are stepped over, with attention to strings and
//! brackets. If the outermost object is malformed, the body is refused. If something inside it is, the body passes, and
//! the engine refuses it. A body with two members `model`, `stream` or `cache_salt` is refused, too: the engine could
//! take the one, and the router the other.

mod chat;
mod form;
mod names;

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use memchr::{memchr, memmem, memrchr2};
use weft_engines::pieces::Pieces;

use crate::prompt::Surface;
use crate::walk::{Step, Walk, media};

/// A request that no engine would take, with the reason for its client.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadRequest(pub String);

/// What the router reads from a request body.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Scan<'a> {
    /// Name of the model; `None`: there is none.
    pub model: Option<Cow<'a, str>>,
    /// Position of the model's name in the body.
    model_at: Range<usize>,
    /// The client asks for a stream.
    pub stream: bool,
    /// The client asks for more than one answer (`n`).
    pub several: bool,
    /// The client asks engines for a `priority`, other than their default of 0.
    pub has_priority: bool,
    /// The members that the prompt is made of, in the order in which templates use them: tools, system, messages or
    /// text.
    prompt: [&'a [u8]; 3],
    /// Value of `documents`, which templates print with the system prompt.
    pub(crate) documents: &'a [u8],
    /// Values that change a prompt from its first tokens: the effort of reasoning, and the template.
    pub(crate) settings: [&'a [u8]; 2],
    /// Value of `previous_response_id`: the prompt begins with that response's, which is not in the body.
    pub(crate) previous_response: &'a [u8],
    /// Position of the value of `kv_transfer_params`, if that says nothing.
    empty_transfer_params: Option<Range<usize>>,
    /// Size of the whole body in bytes, with each file in it counted as 16 KiB at most.
    pub text_bytes: usize,
    /// The body has a `request_id`: the name under which an engine keeps a response.
    pub(crate) names_itself: bool,
    /// Position of the value of `cache_salt`.
    salt: Option<Range<usize>>,
    /// Value of `cache_control`, if the whole prompt has one.
    pub(crate) cache_control: Option<&'a [u8]>,
    /// Value of `prompt_cache_options`.
    pub(crate) cache_options: Option<&'a [u8]>,
    /// The prompt is in a member of SGLang's `/generate`.
    pub(crate) is_sglangs_own: bool,
    /// The body has `kv_transfer_params`.
    pub(crate) has_transfer_params: bool,
    /// Value of `prompt_cache_key`: a client's name for requests that begin alike.
    pub cache_key: Option<&'a [u8]>,
    /// Position of `"full"`, if the engine is asked for a full report of its cache.
    full_report: Option<Range<usize>>,
    /// Position after the opening brace, and whether the object has members; `None`: there is no object.
    inside: Option<(usize, bool)>,
}

impl<'a> Scan<'a> {
    /// Scans a body. It has to be JSON, unless it is empty or a form.
    ///
    /// Some requests have no body, and a file upload names its model in a form. An engine may parse anything else as
    /// JSON, whatever its content type, so that it must be JSON in UTF-8: a salt could be hidden in a body that only
    /// the engine can read.
    pub fn of(surface: Surface, headers: &HeaderMap, body: &'a [u8]) -> Result<Self, BadRequest> {
        const FORMS: [&str; 3] = ["multipart/", "audio/", "image/"];
        let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let is = |form: &&str| kind.get(..form.len()).is_some_and(|kind| kind.eq_ignore_ascii_case(form));
        let form = FORMS.iter().any(is) && !may_be_object(body);
        match !surface.has_prompt() && (body.is_empty() || form) {
            true => {
                let (model, model_at) = form::model(body).unzip();
                let model = model.map(Cow::Borrowed);
                let model_at = model_at.unwrap_or_default();
                // Nearly all of the body is a file.
                Ok(Self { model, model_at, text_bytes: body.len().min(media::BYTES_MAX), ..Self::default() })
            }
            false => Self::parse(body),
        }
    }

    /// Scans a body that has to be a JSON object.
    pub fn parse(body: &'a [u8]) -> Result<Self, BadRequest> {
        let mut walk = Walk::new(body, 0);
        walk.object().map_err(|expected| {
            let at = walk.at;
            BadRequest(format!(
                "cannot read the body near byte {at}: expected {expected}. It has to be a JSON object with a model and a prompt"
            ))
        })
    }

    /// The parts of the body that the prompt is made of. Those that most requests have in common come first, and do not
    /// change as a chat grows.
    pub fn prompt(&self) -> [&'a [u8]; 3] {
        self.prompt
    }

    /// The body with this name in place of its model's; `None`: it has none to replace, or the same.
    pub fn renamed(&self, body: &[u8], model: &str) -> Option<Bytes> {
        self.model.as_deref().filter(|there| !there.is_empty() && *there != model)?;
        let name = if self.inside.is_some() { quoted(model) } else { model.to_owned() };
        let parts = [&body[..self.model_at.start], name.as_bytes(), &body[self.model_at.end..]];
        Some(parts.concat().into())
    }

    /// The body without its request for a full report of the engine's cache; `None`: it has none.
    ///
    /// vLLM 0.32 would announce the blocks that it reuses as if it had computed them a second time
    /// (`emit_cached_block_events` in `v1/core/block_pool.py`). Their number of copies would then be wrong.
    pub fn without_full_report(&self, body: &[u8]) -> Option<Bytes> {
        let at = self.full_report.clone()?;
        Some([&body[..at.start], br#""incremental""#, &body[at.end..]].concat().into())
    }

    /// The body without a `kv_transfer_params` that says nothing, and would override a tag; `None`: it has none.
    pub fn without_empty_transfer_params(&self, body: &[u8]) -> Option<Bytes> {
        let value = self.empty_transfer_params.clone()?;
        // The member's name has neither of these, however it is spelt.
        let separator = memrchr2(b',', b'{', &body[..value.start])?;
        let after = body[value.end..].trim_ascii_start();
        Some(match body[separator] {
            b',' => [&body[..separator], after].concat().into(),
            _ => [&body[..=separator], after.strip_prefix(b",").unwrap_or(after)].concat().into(),
        })
    }

    /// Other options, such as `enable_thinking`, mostly change only the end of a prompt.
    fn read_template_options(&mut self, options: &'a [u8]) {
        // Errors in there are left to the engine.
        _ = Walk::new(options, 0).members(|walk, name| {
            match (&*name, walk.value()?) {
                (_, b"null") => {}
                ("effort" | "reasoning_effort", value) => self.settings[0] = value,
                ("documents", value) => self.documents = value,
                _ => {}
            }
            Ok(())
        });
    }

    /// The `cache_salt` that the client sent; `None`: there is none that an engine would take.
    pub fn salt(&self, body: &[u8]) -> Option<String> {
        let value = &body[self.salt.clone()?];
        serde_json::from_slice(value).ok().filter(|salt: &String| !salt.is_empty())
    }

    /// The body with this `cache_salt` in place of any other; `None`: without any. A body that is no JSON object stays
    /// as it is.
    pub fn salted(&self, body: &Bytes, salt: Option<&str>) -> Pieces {
        let as_it_is = || Pieces::from(body.clone());
        let Some((inside, has_members)) = self.inside else { return as_it_is() };
        let (value, span) = match (salt, &self.salt) {
            (None, None) => return as_it_is(),
            (None, Some(span)) => ("null".to_owned(), span.clone()),
            (Some(salt), Some(span)) => (quoted(salt), span.clone()),
            (Some(salt), None) => {
                let comma = if has_members { "," } else { "" };
                (format!("\"cache_salt\":{}{comma}", quoted(salt)), inside..inside)
            }
        };
        Pieces::around(body.slice(..span.start), value.into(), body.slice(span.end..))
    }
}

/// Whether a JSON parser might take the body for an object, in any encoding of Unicode.
fn may_be_object(body: &[u8]) -> bool {
    let is_before_text = |byte: &u8| matches!(byte, 0 | 0xef | 0xbb | 0xbf | 0xfe | 0xff) || byte.is_ascii_whitespace();
    body.iter().find(|byte| !is_before_text(byte)) == Some(&b'{')
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl<'a> Walk<'a> {
    fn object(&mut self) -> Step<Scan<'a>> {
        self.space();
        let mut scan = Scan::default();
        let mut streams = false;
        let inside = self.at + 1;
        let has_members = self.members(|walk, name| walk.member(&name, &mut scan, &mut streams))?;
        scan.inside = Some((inside, has_members));
        scan.text_bytes = self.bytes.len() - self.surplus;
        self.space();
        if self.at == self.bytes.len() { Ok(scan) } else { Err("the end of the body") }
    }

    fn member(&mut self, name: &str, scan: &mut Scan<'a>, streams: &mut bool) -> Step<()> {
        const TWICE: &str = "`model`, `stream` and `cache_salt` at most once";
        match name {
            "model" if scan.model.is_some() => Err(TWICE),
            "model" if self.peek() == Some(b'"') => {
                let start = self.at;
                scan.model = Some(self.text()?);
                scan.model_at = start..self.at;
                Ok(())
            }
            "model" => match self.value()? {
                b"null" => Ok(()),
                _ => Err("a text as `model`"),
            },
            "stream" if std::mem::replace(streams, true) => Err(TWICE),
            "stream" => {
                scan.stream = truth(self.value()?).ok_or("true or false as `stream`")?;
                Ok(())
            }
            "cache_salt" if scan.salt.is_some() => Err(TWICE),
            "cache_salt" => {
                let start = self.at;
                self.value()?;
                scan.salt = Some(start..self.at);
                Ok(())
            }
            _ => {
                let start = self.at;
                let value = self.value()?;
                match name {
                    // Clients may send `null` for a member that they do not use, beside the one that they do.
                    "tools" | "functions" | "system" | "instructions" | "messages" | "prompt" | "input"
                        if value == b"null" => {}
                    "tools" | "functions" => scan.prompt[0] = value,
                    "system" | "instructions" => scan.prompt[1] = value,
                    "messages" | "prompt" | "input" => scan.prompt[2] = value,
                    // These are the prompt of `/generate` and `/inference/v1/generate`. In `/v1/responses`, `text` is an
                    // object, and not the prompt.
                    "text" | "input_ids" | "token_ids" if matches!(value, [b'"' | b'[', ..]) => {
                        scan.prompt[2] = value;
                        scan.is_sglangs_own = name != "token_ids";
                    }
                    "n" => scan.several |= is_several(value),
                    "priority" => scan.has_priority = !matches!(value, b"0" | b"null"),
                    "vllm_xargs" => scan.full_report = full_report(value, start),
                    "sampling_params" => {
                        scan.several |= samples_several(value);
                        scan.full_report = full_report(value, start);
                    }
                    "cache_control" => scan.cache_control = Some(value),
                    "prompt_cache_options" => scan.cache_options = Some(value),
                    "kv_transfer_params" => {
                        scan.has_transfer_params = true;
                        scan.empty_transfer_params = matches!(value, b"null" | b"{}").then_some(start..self.at);
                    }
                    "documents" | "reasoning_effort" | "chat_template" | "previous_response_id" if value == b"null" => {
                    }
                    "documents" => scan.documents = value,
                    "reasoning_effort" => scan.settings[0] = value,
                    "reasoning" | "output_config" | "chat_template_kwargs" => scan.read_template_options(value),
                    "chat_template" => scan.settings[1] = value,
                    "previous_response_id" => scan.previous_response = value,
                    "prompt_cache_key" => scan.cache_key = Some(value).filter(|key| key.starts_with(b"\"")),
                    "request_id" => scan.names_itself = true,
                    // With these, SGLang would take data that others sent: they are only for its operator.
                    "kv_hints" | "session_params" | "bootstrap_host" | "bootstrap_port" | "bootstrap_room"
                        if value != b"null" =>
                    {
                        return Err("no `kv_hints`, `session_params` or `bootstrap_room`");
                    }
                    _ => {}
                }
                Ok(())
            }
        }
    }
}

/// A boolean as engines read it with pydantic, which also takes some strings and numbers.
fn truth(value: &[u8]) -> Option<bool> {
    const TRUE: [&str; 6] = ["true", "1", "yes", "on", "t", "y"];
    const FALSE: [&str; 7] = ["false", "null", "0", "no", "off", "f", "n"];
    let word = if let [b'"', word @ .., b'"'] = value { word } else { value };
    let is = |known: &&str| word.eq_ignore_ascii_case(known.as_bytes());
    if TRUE.iter().any(is) { Some(true) } else { FALSE.iter().any(is).then_some(false) }
}

/// Whether this `n` asks for more answers than one.
fn is_several(n: &[u8]) -> bool {
    !matches!(n, b"1" | b"null")
}

/// Whether the `sampling_params` of SGLang's `/generate` ask for several answers. A batch has a list of them, which
/// must all have the same `n`.
fn samples_several(params: &[u8]) -> bool {
    let mut walk = Walk::new(params, memchr(b'{', params).unwrap_or(0));
    let mut several = false;
    // Errors in there are left to the engine.
    let _ = walk.members(|walk, name| {
        several |= is_several(walk.value()?) && name == "n";
        Ok(())
    });
    several
}

/// Position of `"full"` in a value that begins at `start` and has it as `kv_cache_report_mode`.
fn full_report(value: &[u8], start: usize) -> Option<Range<usize>> {
    const NAME: &[u8] = br#""kv_cache_report_mode""#;
    const FULL: &[u8] = br#""full""#;
    let mut walk = Walk::new(value, memmem::find(value, NAME)? + NAME.len());
    walk.space();
    walk.byte(b':', "a colon").ok()?;
    walk.space();
    value[walk.at..].starts_with(FULL).then(|| start + walk.at..start + walk.at + FULL.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    use bytes::Buf as _;

    use super::*;

    fn refused(body: &str) -> String {
        Scan::parse(body.as_bytes()).unwrap_err().to_string()
    }

    fn whole(pieces: &Pieces) -> String {
        let bytes = pieces.read().copy_to_bytes(pieces.bytes());
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    fn salted(body: &str, salt: Option<&str>) -> String {
        let bytes = Bytes::from(body.to_owned());
        whole(&Scan::parse(&bytes).unwrap().salted(&bytes, salt))
    }

    #[test]
    fn empty_transfer_params_are_removed_wherever_they_are() {
        let without = |body: &str| Scan::parse(body.as_bytes()).unwrap().without_empty_transfer_params(body.as_bytes());
        assert_eq!(without(r#"{ "kv_transfer_params": null ,"n":1}"#).unwrap(), r#"{"n":1}"#);
        assert_eq!(without(r#"{"n":1, "kv_transfer_params":{}}"#).unwrap(), r#"{"n":1}"#);
        assert_eq!(without(r#"{"kv_transfer_params":null}"#).unwrap(), "{}");
        assert_eq!(without(r#"{"kv_transfer_params":{"do_remote_decode":true}}"#), None);
    }

    #[test]
    fn members_are_found_in_the_outermost_object_only() {
        let body =
            r#" {"messages": [{"model": "no", "stream": true, "x": "\"}{["}], "mo\u0064el" : "a\"b", "stream":true} "#;
        let scan = Scan::parse(body.as_bytes()).unwrap();
        assert_eq!((scan.model.as_deref(), scan.stream, scan.salt), (Some("a\"b"), true, None));
        let scan = Scan::parse(b"{\"model\": null, \"stream\": null, \"n\": -1.5e+3}").unwrap();
        assert_eq!((scan.model, scan.stream), (None, false));
        assert_eq!(Scan::parse(b"{}").unwrap().model, None);
        for (stream, expected) in [(r#""True""#, true), ("1", true), (r#""false""#, false), ("0", false)] {
            let body = format!("{{\"stream\": {stream}}}");
            assert_eq!(Scan::parse(body.as_bytes()).unwrap().stream, expected, "{body}");
        }
    }

    #[test]
    fn the_default_priority_counts_as_none() {
        let has = |priority| Scan::parse(format!("{{\"priority\": {priority} }}").as_bytes()).unwrap().has_priority;
        assert_eq!(["0", "null", "-1", "5"].map(has), [false, false, true, true]);
    }

    #[test]
    fn several_answers_are_asked_for_as_openai_or_as_sglang_has_it() {
        for (body, several) in [
            (r#"{"n": 2}"#, true),
            (r#"{"n": 1, "x": {"n": 2}}"#, false),
            (r#"{"sampling_params": {"stop": ["n"], "n": 2}, "n": null}"#, true),
            (r#"{"sampling_params": [{"n": 2}, {"n": 2}]}"#, true),
            (r#"{"sampling_params": {"n": 1, "top_k": 2}}"#, false),
            (r#"{"sampling_params": null}"#, false),
        ] {
            assert_eq!(Scan::parse(body.as_bytes()).unwrap().several, several, "{body}");
        }
    }

    #[test]
    fn a_salt_is_inserted_or_replaced_and_nothing_else_changes() {
        assert_eq!(salted("{ }", Some("s")), r#"{"cache_salt":"s" }"#);
        assert_eq!(salted(r#"{ "a": 1}"#, Some("s\"")), r#"{"cache_salt":"s\"", "a": 1}"#);
        for theirs in [r#""theirs""#, r#"{"a": ["b"]}"#, "17", "null"] {
            let body = format!(r#"{{"a" : 1 , "cache_\u0073alt" :{theirs} ,"z":2}}"#);
            assert_eq!(salted(&body, Some("s")), r#"{"a" : 1 , "cache_\u0073alt" :"s" ,"z":2}"#);
            assert_eq!(salted(&body, None), r#"{"a" : 1 , "cache_\u0073alt" :null ,"z":2}"#);
        }
        assert_eq!(salted(r#"{"a": 1}"#, None), r#"{"a": 1}"#);
        let form = Bytes::from_static(b"--form--");
        assert_eq!(whole(&Scan::default().salted(&form, Some("s"))), "--form--", "no object, no place for it");
    }

    #[test]
    fn a_model_is_renamed_and_nothing_else_changes() {
        let renamed = |surface, kind: &str, body: &str| {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap())]);
            let renamed = Scan::of(surface, &headers, body.as_bytes()).unwrap().renamed(body.as_bytes(), "a\"b");
            renamed.map(|body| String::from_utf8(body.to_vec()).unwrap())
        };
        let json = |body| renamed(Surface::Chat, "application/json", body);
        let body = r#" {"messages": [{"model": "chat"}], "mo\u0064el" : "ch\u0061t" ,"n":1}"#;
        assert_eq!(json(body).unwrap(), body.replace(r#""ch\u0061t""#, r#""a\"b""#));
        for same in [r#"{"model": "a\"b"}"#, r#"{"model": ""}"#, r#"{"model": null}"#, "{}"] {
            assert_eq!(json(same), None, "{same}");
        }
        let form = "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nchat\r\n--b--";
        let form_renamed = renamed(Surface::Other, "multipart/form-data; boundary=b", form);
        assert_eq!(form_renamed.unwrap(), form.replace("chat", "a\"b"));
    }

    #[test]
    fn a_full_report_of_the_cache_is_not_asked_for() {
        let without = |body: &str| {
            let body = Scan::parse(body.as_bytes()).unwrap().without_full_report(body.as_bytes())?;
            Some(String::from_utf8(body.to_vec()).unwrap())
        };
        for member in ["vllm_xargs", "sampling_params"] {
            let body =
                |mode| format!(r#"{{"a": 1, "{member}": {{"n": 1, "kv_cache_report_mode" : "{mode}"}}, "z": 2}}"#);
            assert_eq!(without(&body("full")), Some(body("incremental")));
            assert_eq!(without(&body("incremental")), None);
        }
        let body = r#"{"vllm_xargs": {"a": "\"kv_cache_report_mode\": \"full\""}, "prompt": "\"full\""}"#;
        assert_eq!(without(body), None);
    }

    #[test]
    fn only_a_text_that_is_not_empty_is_a_salt() {
        let salt = |body: &str| Scan::parse(body.as_bytes()).unwrap().salt(body.as_bytes());
        assert_eq!(salt(r#"{"cache_salt": "t\u0065nant", "n": 1}"#).as_deref(), Some("tenant"));
        for theirs in ["\"\"", "null", "17", r#"["tenant"]"#] {
            assert_eq!(salt(&format!(r#"{{"cache_salt": {theirs}}}"#)), None, "{theirs}");
        }
        assert_eq!(salt(r#"{"metadata": {"cache_salt": "tenant"}}"#), None);
    }

    #[test]
    fn only_forms_and_empty_bodies_need_not_be_json() {
        let of = |surface, kind: &str, body: &[u8]| {
            Scan::of(surface, &HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap())]), body)
                .map(|scan| scan.inside.is_some())
        };
        assert_eq!(of(Surface::Other, "multipart/form-data; boundary=b", b"--b"), Ok(false));
        assert_eq!(of(Surface::Other, "application/json", b""), Ok(false));
        assert_eq!(of(Surface::Other, "Multipart/x", b" {\"a\": 1}"), Ok(true));
        let form = b"--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nwhisper\r\n--b--";
        let kind = HeaderMap::from_iter([(CONTENT_TYPE, "multipart/form-data; boundary=b".parse().unwrap())]);
        assert_eq!(Scan::of(Surface::Other, &kind, form).unwrap().model.as_deref(), Some("whisper"));
        let utf_16: Vec<u8> = "{\"cache_salt\": \"x\"}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (kind, body) in [
            ("application/json", utf_16.as_slice()),
            ("text/plain", b"--b"),
            ("", b"\xef\xbb\xbf{}"),
            ("multipart/form-data", b"\xef\xbb\xbf{}"),
        ] {
            assert!(of(Surface::Other, kind, body).is_err(), "{kind}");
        }
        assert!(of(Surface::Chat, "multipart/form-data", b"--b").is_err());
        assert!(of(Surface::Chat, "application/json", b"").is_err());
    }

    #[test]
    fn bodies_that_two_parsers_could_read_differently_are_refused() {
        for (body, expected) in [
            ("{\"model\": ", "near byte 10: expected more text"),
            ("[]", "near byte 0: expected an opening brace"),
            (r#"{"model": "a", "model": "b"}"#, "once"),
            (r#"{"cache_salt": "a", "cache_\u0073alt": "b"}"#, "once"),
            (r#"{"stream": false, "stream": true}"#, "once"),
            (r#"{"model": 5}"#, "a text as `model`"),
            (r#"{"stream": "maybe"}"#, "true or false as `stream`"),
            (r#"{"session_params": {"id": "theirs"}}"#, "no `kv_hints`, `session_params` or"),
            (r#"{"bootstrap_host": "theirs"}"#, "no `kv_hints`, `session_params` or"),
            (r#"{"a": [}]}"#, "closed first"),
            (r#"{"a": 1} {"cache_salt": "b"}"#, "the end of the body"),
            (r#"{"a": "b}"#, "the end of a string"),
            (r#"{"a": "\"#, "the end of a string"),
            (r#"{"a" 1}"#, "a colon"),
            (r#"{"a": 1 "b": 2}"#, "a comma or the closing brace"),
            (r#"{"a": }"#, "a value"),
            ("{'a': 1}", "a quotation mark"),
        ] {
            let refused = refused(body);
            assert!(refused.contains(expected), "{body}: {refused}");
        }
        assert!(refused(&format!("{{\"a\": {}", "[".repeat(100_000))).contains("less deeply nested"));
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<String>().prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            let members = proptest::collection::vec((any::<String>(), inner.clone()), 0..4);
            prop_oneof![
                proptest::collection::vec(inner, 0..4).prop_map(Value::from),
                members.prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        /// The scan and a JSON parser read every object alike, and a salted one differs only in its salt.
        #[test]
        fn the_scan_agrees_with_a_reader_of_json(
            members in proptest::collection::vec((any::<String>(), value()), 0..6),
            model in proptest::option::of(any::<String>()),
            theirs in proptest::option::of(value()),
            pretty in any::<bool>(),
        ) {
            let mut object: Map<_, _> = members.into_iter().collect();
            object.retain(|name, _| !["model", "stream", "cache_salt"].contains(&name.as_str()));
            object.extend(model.iter().map(|model| ("model".to_owned(), json!(model))));
            object.extend(theirs.map(|theirs| ("cache_salt".to_owned(), theirs)));
            let text = if pretty { serde_json::to_string_pretty(&object) } else { serde_json::to_string(&object) };
            let body = Bytes::from(text.unwrap());
            let scan = Scan::parse(&body).unwrap();
            prop_assert_eq!(scan.model.as_deref(), model.as_deref());
            let salted: Value = serde_json::from_str(&whole(&scan.salted(&body, Some("ours")))).unwrap();
            object.insert("cache_salt".to_owned(), json!("ours"));
            prop_assert_eq!(salted, Value::Object(object));
        }

        /// No text causes a panic, and nothing that a JSON parser takes for an object is refused for its form.
        #[test]
        fn no_text_causes_a_panic(text in "[\\[\\]{}\",:\\\\ a-c0-9nulltrue]{0,40}") {
            let scan = Scan::parse(text.as_bytes());
            if scan.is_err() {
                prop_assert!(!serde_json::from_str::<Map<String, Value>>(&text).is_ok_and(|map| map.keys().all(|key| key != "model")));
            }
        }
    }
}
