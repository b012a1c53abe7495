//! A request as traces and logs describe it: which field means what, by any of its usual names.
//!
//! Letter case and punctuation of the names do not matter. Logs have the prompt in one object and the answer in another,
//! such as `request` and `response`, or SGLang's `obj` and `out` (`--log-requests-format json`).

use std::time::UNIX_EPOCH;

use serde_json::{Map, Value};

use super::SessionId;

/// Tokens in a block that is made from a prompt: as many as in weft's own.
pub(super) const PROMPT_BLOCK_TOKENS: u32 = 64;
/// Bytes of text that count as a token: English has about as many in the tokenizers of today's models.
pub(super) const TOKEN_BYTES: usize = 4;
/// Objects in objects that are looked into.
const DEPTH_MAX: usize = 4;
/// Event of SGLang's log when a request arrives. It has the same request again when it ends, with its answer.
const RECEIVED: &str = "request.received";

const TIME: &[&str] =
    &["timestamp", "time", "arrivaltime", "arrivedat", "arrival", "createdat", "created", "starttime"];
const AFTER: &[&str] = &["deltas", "delays"];
const THINK: &[&str] = &["thinkms"];
const INPUT: &[&str] = &[
    "inputlength",
    "inputlen",
    "inputtokens",
    "prompttokens",
    "promptlength",
    "promptlen",
    "contexttokens",
    "requesttokens",
    "numprompttokens",
    "numprefilltokens",
];
const OUTPUT: &[&str] = &[
    "outputlength",
    "outputlen",
    "outputtokens",
    "completiontokens",
    "generatedtokens",
    "generationtokens",
    "responsetokens",
    "responselength",
    "numdecodetokens",
];
const BLOCKS: &[&str] = &["hashids", "blockhashes", "blockids"];
const BLOCK_TOKENS: &[&str] = &["blocktokens", "blocksize"];
const SESSION: &[&str] = &["sessionid", "session", "conversationid", "chatid"];
const TURN: &[&str] = &["turn"];
const CALLS_TOOL: &[&str] = &["callstool"];
const PROMPT: &[&str] = &["prompt", "messages", "input", "text", "inputids", "prompttokenids"];
const ANSWER: &[&str] = &["output", "response", "completion", "answer", "text", "outputids"];
const REQUEST: &[&str] = &["request", "body", "requestbody", "obj"];
const RESPONSE: &[&str] = &["response", "responsebody", "out", "output", "usage", "metainfo"];

/// What a record says of a request.
#[derive(Debug, Default)]
pub(super) struct Request {
    /// A number in a unit that the whole trace has to show, or milliseconds since 1970.
    pub(super) time: Option<f64>,
    /// Seconds since the previous request of the session.
    pub(super) after_s: Option<f64>,
    pub(super) think_ms: Option<f64>,
    pub(super) input: Option<u32>,
    pub(super) output: Option<u32>,
    pub(super) blocks: Option<Vec<u64>>,
    /// Tokens in each of them, over 0.
    pub(super) block_tokens: Option<u32>,
    pub(super) prompt: Option<Prompt>,
    pub(super) session: Option<SessionId>,
    pub(super) turn: Option<u32>,
    pub(super) calls_tool: bool,
}

/// A prompt, of which only fingerprints are kept.
#[derive(Debug)]
pub(super) struct Prompt {
    pub(super) tokens: u32,
    /// One for each full block of [`PROMPT_BLOCK_TOKENS`], which stands for everything before it, too.
    pub(super) blocks: Vec<u64>,
}

/// Whether a name is one of a time or a length, as tables have them.
pub(super) fn is_known(name: &str) -> bool {
    let name = plain(name);
    [TIME, AFTER, INPUT, OUTPUT, BLOCKS, PROMPT].iter().any(|names| names.contains(&name.as_str()))
}

impl Request {
    /// `None`: the record is no request, or the same one comes again.
    pub(super) fn of(fields: &Map<String, Value>) -> Result<Option<Self>, String> {
        if fields.get("event").is_some_and(|event| event == RECEIVED) {
            return Ok(None);
        }
        let mut request = Self::default();
        request.take(fields, false, DEPTH_MAX)?;
        Ok(Some(request))
    }

    /// Takes what is not known yet. `answer`: the fields are those of an answer.
    fn take(&mut self, fields: &Map<String, Value>, answer: bool, depth: usize) -> Result<(), String> {
        for (name, value) in fields {
            let plain = plain(name);
            let is = |names: &[&str]| names.contains(&plain.as_str());
            match value {
                Value::Null => {}
                Value::Object(inner) if is(REQUEST) || is(RESPONSE) => {
                    if let Some(depth) = depth.checked_sub(1) {
                        self.take(inner, answer || is(RESPONSE), depth)?;
                    }
                }
                _ if is(TIME) && !answer => fill(&mut self.time, || time(name, value))?,
                _ if is(AFTER) => fill(&mut self.after_s, || time(name, value))?,
                _ if is(THINK) => fill(&mut self.think_ms, || time(name, value))?,
                _ if is(INPUT) => fill(&mut self.input, || tokens(name, value))?,
                _ if is(OUTPUT) => fill(&mut self.output, || tokens(name, value))?,
                _ if is(BLOCKS) => fill(&mut self.blocks, || blocks(name, value))?,
                _ if is(BLOCK_TOKENS) => fill(&mut self.block_tokens, || match tokens(name, value)? {
                    0 => Err(format!("{name} is 0: expected at least 1")),
                    tokens => Ok(tokens),
                })?,
                _ if is(SESSION) => fill(&mut self.session, || session(name, value))?,
                Value::Bool(calls) if is(CALLS_TOOL) => self.calls_tool |= calls,
                _ if is(TURN) => fill(&mut self.turn, || tokens(name, value))?,
                Value::Number(_) if is(PROMPT) && !answer => fill(&mut self.input, || tokens(name, value))?,
                _ if is(PROMPT) && !answer => fill(&mut self.prompt, || Ok(Prompt::of(value)))?,
                _ if is(ANSWER) => fill(&mut self.output, || Ok(Prompt::of(value).tokens))?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl Prompt {
    /// A text, token ids, or a list of messages, whose JSON is about as long as what a template makes of them.
    fn of(value: &Value) -> Self {
        let ids = |ids: &Vec<Value>| ids.iter().map(|id| id.as_u64().map(u64::to_le_bytes)).collect::<Option<Vec<_>>>();
        match value {
            Value::String(text) => Self::cut(text.as_bytes(), TOKEN_BYTES),
            Value::Array(list) if !list.is_empty() => match ids(list) {
                Some(ids) => Self::cut(ids.as_flattened(), size_of::<u64>()),
                None => Self::cut(value.to_string().as_bytes(), TOKEN_BYTES),
            },
            other => Self::cut(other.to_string().as_bytes(), TOKEN_BYTES),
        }
    }

    fn cut(bytes: &[u8], token_bytes: usize) -> Self {
        let mut before = [0; 32];
        let mut blocks = Vec::new();
        for block in bytes.chunks_exact(PROMPT_BLOCK_TOKENS as usize * token_bytes) {
            let mut hasher = blake3::Hasher::new_keyed(&before);
            before = *hasher.update(block).finalize().as_bytes();
            blocks.push(u64::from_le_bytes(*before.first_chunk().expect("32 bytes begin with 8")));
        }
        Self { tokens: u32::try_from(bytes.len().div_ceil(token_bytes)).unwrap_or(u32::MAX), blocks }
    }
}

/// A name without what differs from file to file.
fn plain(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

fn fill<T>(field: &mut Option<T>, value: impl FnOnce() -> Result<T, String>) -> Result<(), String> {
    if field.is_none() {
        *field = Some(value()?);
    }
    Ok(())
}

/// The value for a message.
fn shown(value: &Value) -> String {
    match value.to_string() {
        text if text.chars().count() > 60 => text.chars().take(57).chain("...".chars()).collect(),
        text => text,
    }
}

fn wrong(name: &str, value: &Value, expected: &str) -> String {
    let by_column = if value.is_object() { ". If pandas wrote it, use to_json(orient='records')" } else { "" };
    format!("{name} is {}: expected {expected}{by_column}", shown(value))
}

/// A time as a number, or as milliseconds since 1970.
fn time(name: &str, value: &Value) -> Result<f64, String> {
    let number = match value {
        Value::String(text) => text.trim().parse().ok().or_else(|| since_1970(text.trim())),
        value => value.as_f64(),
    };
    number.filter(|number: &f64| number.is_finite() && *number >= 0.0).ok_or_else(|| {
        wrong(
            name,
            value,
            "a number of milliseconds from 0, such as 200 or 200.0, or a time such as 2026-01-31 18:15:46.5",
        )
    })
}

/// Milliseconds from 1970 to a time as ISO 8601 writes it, in UTC if it names no zone.
fn since_1970(text: &str) -> Option<f64> {
    // A zone comes behind the hours.
    let zone = text.get(11..)?.rfind(['+', '-']).map(|at| at + 11);
    let (clock, zone) = text.split_at(zone.unwrap_or(text.len()));
    let minutes = match zone.get(1..).unwrap_or_default().replace(':', "") {
        none if none.is_empty() => 0.0,
        digits if digits.len() == 4 => digits[..2].parse::<f64>().ok()? * 60.0 + digits[2..].parse::<f64>().ok()?,
        digits => digits.parse::<f64>().ok().filter(|_| digits.len() == 2)? * 60.0,
    };
    let sign = if zone.starts_with('-') { -1.0 } else { 1.0 };
    // Some spreadsheets write 2026/01/31. Other orders are ambiguous, and not read.
    let at = humantime::parse_rfc3339_weak(&clock.trim_end().replace('/', "-")).ok()?;
    Some(at.duration_since(UNIX_EPOCH).ok()?.as_secs_f64() * 1e3 - sign * minutes * 60e3)
}

fn whole(value: &Value) -> Option<u64> {
    let number = match value {
        Value::String(text) => text.trim().parse().ok()?,
        value => value.as_u64().map_or_else(|| value.as_f64(), |number| Some(number as f64))?,
    };
    // The conversion of such a number is exact.
    (number >= 0.0 && number.fract() == 0.0 && number < (1_u64 << 53) as f64).then_some(number as u64)
}

fn tokens(name: &str, value: &Value) -> Result<u32, String> {
    let number = whole(value).and_then(|number| u32::try_from(number).ok());
    number.ok_or_else(|| wrong(name, value, "a whole number, such as 1024"))
}

fn blocks(name: &str, value: &Value) -> Result<Vec<u64>, String> {
    let id = |id: &Value| match id {
        Value::String(text) => {
            let hash = blake3::hash(text.as_bytes());
            Some(u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("32 bytes begin with 8")))
        }
        id => id.as_u64().or_else(|| whole(id)),
    };
    let ids = value.as_array().and_then(|ids| ids.iter().map(id).collect());
    ids.ok_or_else(|| wrong(name, value, "a list with an id for each block, such as [0,1,2]"))
}

fn session(name: &str, value: &Value) -> Result<SessionId, String> {
    match value {
        Value::String(text) => Ok(SessionId::Text(text.clone())),
        value => whole(value).map(SessionId::Number).ok_or_else(|| wrong(name, value, "a number or a text")),
    }
}
