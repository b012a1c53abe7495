//! A request as traces and logs describe it. Logs have the prompt in one object and the response in another, such as
//! `request` and `response`, and these may be JSON in a string.

use serde_json::{Value, json};
use weft_prompts::content::Order;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::Stamp;
use crate::dates::{AmbiguousDate, Dates};
use crate::json::Record;
use crate::names::{FIELDS, Field, Meaning, Names, plain};
use crate::numbers::Numbers;
use crate::options::{Options, TimeUnit};
use crate::prompt::{self, Prompt};
use crate::row::SessionId;
use crate::summary::{Flaw, Omission, brief};

/// Objects in objects that are looked into.
const DEPTH_MAX: usize = 4;
/// Most requests that are taken from one conversation: each has the text of all before it.
const TURNS_MAX: usize = 256;
/// Values of a status that mean a failure.
const FAILURES: [&str; 9] =
    ["failure", "failed", "error", "errored", "timeout", "cancelled", "canceled", "expired", "false"];
/// Langfuse's observations that are no generations, and SGLang's event for a request that it logs again at its end.
const OTHER_KINDS: [&str; 9] =
    ["SPAN", "EVENT", "AGENT", "TOOL", "CHAIN", "RETRIEVER", "EVALUATOR", "GUARDRAIL", "request.received"];
/// Parts of the names of calls that generate no text, in LiteLLM's `call_type` and in the `url` of batches.
const OTHER_CALLS: [&str; 8] =
    ["embedding", "rerank", "moderation", "image_generation", "images/", "transcription", "speech", "mcp_tool"];

/// What a record says of a request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) stamp: Stamp,
    pub(crate) think_ms: f64,
    pub(crate) input: Option<u32>,
    /// Those of the input that were not computed.
    pub(crate) cached: Option<u32>,
    /// Hashes of its `cache_salt`, of its response's id, and of its `previous_response_id`.
    pub(crate) salt: Option<u64>,
    pub(crate) response: Option<u64>,
    pub(crate) previous_response: Option<u64>,
    /// Its prompt without the messages, if it has either id.
    pub(crate) head: Option<Prompt>,
    pub(crate) blocks: Option<Vec<u64>>,
    pub(crate) block_tokens: Option<u32>,
    /// Prompt and tokens of the response: one pair, or one for each turn of a conversation.
    pub(crate) turns: Vec<(Option<Prompt>, u32)>,
    pub(crate) session: Option<SessionId>,
    pub(crate) turn: u32,
    pub(crate) calls_tool: bool,
    pub(crate) model: Option<String>,
}

/// What the fields of the first requests show of the whole file.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    /// Whose format it is, and the unit of its times.
    pub(crate) format: Option<&'static str>,
    pub(crate) usual_unit: Option<TimeUnit>,
    pub(crate) usual_block_tokens: Option<u32>,
    /// Name of the times, and the unit in it.
    pub(crate) time: Option<(String, Option<TimeUnit>)>,
    pub(crate) input: Option<String>,
    /// A field of an unknown name that looks like a time.
    pub(crate) maybe_time: Option<String>,
}

/// Makes requests of the records of one file.
#[derive(Debug)]
pub(crate) struct Parser {
    pub(crate) names: Names,
    pub(crate) schema: Schema,
    numbers: Numbers,
    dates: Dates,
    order: Order,
    /// All values of a table are text.
    is_table: bool,
}

/// A field of a record.
#[derive(Debug)]
struct Found {
    name: String,
    value: Value,
    meaning: Meaning,
    depth: usize,
}

/// The best field of each kind.
struct Fields([Option<Found>; FIELDS]);

impl Fields {
    fn get(&self, field: Field) -> Option<&Found> {
        self.0[field as usize].as_ref()
    }

    fn value(&self, field: Field) -> Option<&Value> {
        self.get(field).map(|found| &found.value)
    }

    fn is_named(&self, field: Field, plain: &str) -> bool {
        self.get(field).is_some_and(|found| found.meaning.plain == plain)
    }

    fn offer(&mut self, found: Found) -> Result<(), Flaw> {
        let field = found.meaning.field;
        if let Some(best) = self.get(field) {
            let what = if field == Field::InputTokens { "input-tokens" } else { "output-tokens" };
            let is_count = matches!(field, Field::InputTokens | Field::OutputTokens);
            if is_count && best.depth == 0 && found.depth == 0 && best.value != found.value {
                let [one, other] =
                    [best, &found].map(|it| format!("{} is {}", brief(&it.name), brief(&it.value.to_string())));
                return Err(Flaw::Ambiguous(format!("{one}, but {other}: choose one with --column {what}=NAME")));
            }
            // A whole body has more of the prompt than a gateway's own copy of the messages.
            let order =
                |it: &Found| (if field == Field::Prompt { 0 } else { it.depth }, it.meaning.rank, DEPTH_MAX - it.depth);
            if order(best) <= order(&found) {
                return Ok(());
            }
        }
        self.0[field as usize] = Some(found);
        Ok(())
    }
}

impl Parser {
    pub(crate) fn new(names: Names, options: &Options, separator: Option<u8>) -> Self {
        let numbers = Numbers::new(options.decimal, separator);
        Self {
            names,
            schema: Schema::default(),
            numbers,
            dates: Dates::new(options.date_order),
            order: if options.tools_first { Order::ToolsFirst } else { Order::SystemFirst },
            is_table: separator.is_some(),
        }
    }

    pub(crate) fn request(&mut self, record: Record) -> Result<Request, Flaw> {
        let mut fields = Fields([const { None }; FIELDS]);
        self.collect(record, &mut fields, false, 0)?;
        self.learn(&fields);
        if fields.is_named(Field::Kind, "calltype") && fields.value(Field::CacheHit).is_some_and(is_true) {
            return Err(Flaw::Omitted(Omission::NoRequest, "LiteLLM had the response in its cache".to_owned()));
        }
        let stamp = self.stamp(&fields)?;
        let mut count = |field| fields.get(field).map(|it| self.numbers.count(&it.name, &it.value)).transpose();
        let mut input = count(Field::InputTokens)?;
        let mut output = count(Field::OutputTokens)?;
        if fields.is_named(Field::InputTokens, "inputtokens") {
            let cached = [count(Field::CacheReadTokens)?, count(Field::CacheWriteTokens)?];
            input = input.map(|input| cached.into_iter().flatten().fold(input, u32::saturating_add));
        }
        if let Some(Value::Object(details)) = fields.value(Field::UsageDetails) {
            let sum = |word: &str| {
                let counts = details.iter().filter(|(name, _)| name.contains(word)).filter_map(|(_, it)| it.as_u64());
                u32::try_from(counts.fold(0, u64::saturating_add)).ok().filter(|sum| *sum > 0)
            };
            input = sum("input").or(input);
            output = sum("output").or(output);
        }
        if output == Some(0) && self.schema.format == Some("BurstGPT") {
            return Err(Flaw::Omitted(Omission::Failed, "its response has 0 tokens".to_owned()));
        }
        let block_tokens = count(Field::BlockTokens)?.filter(|tokens| *tokens > 0);
        let cached = [Field::CachedTokens, Field::CacheReadTokens].into_iter().find_map(|it| count(it).ok().flatten());
        let turn = count(Field::Turn).ok().flatten().unwrap_or(0);
        let think_ms = fields.get(Field::ThinkMs).map(|think| self.duration(think)).transpose()?;
        let said = fields.value(Field::Output);
        let output = output.filter(|tokens| *tokens > 0).or(said.map(prompt::output_tokens)).unwrap_or(0);
        let effort = if fields.is_named(Field::Effort, "reasoningeffort") { "reasoning_effort" } else { "reasoning" };
        let members = [
            ("tools", Field::Tools),
            ("system", Field::System),
            ("documents", Field::Documents),
            (effort, Field::Effort),
        ]
        .map(|(name, field)| (name, fields.value(field)));
        let prompt = |prompt: &Value| Prompt::of(&members, self.order, prompt);
        let [salt, response, previous_response] = [Field::Salt, Field::ResponseId, Field::PreviousResponseId]
            .map(|field| fields.value(field).map(|value| xxh3_64(value.to_string().as_bytes())));
        let turns = match (fields.value(Field::Prompt), fields.value(Field::Conversation)) {
            (None, Some(Value::Array(messages))) if !messages.is_empty() => turns(messages, prompt),
            (value, _) => vec![(value.and_then(prompt), output)],
        };
        Ok(Request {
            stamp,
            think_ms: think_ms.unwrap_or(0.0),
            input: input.filter(|tokens| *tokens > 0 && turns.len() == 1),
            cached,
            salt,
            response,
            previous_response,
            head: response.or(previous_response).and_then(|_| prompt(&json!([]))),
            blocks: fields.get(Field::Blocks).map(blocks).transpose()?,
            block_tokens,
            turns,
            session: fields.value(Field::Session).map(session),
            turn,
            calls_tool: fields.value(Field::CallsTool).is_some_and(is_true) || said.is_some_and(prompt::calls_tool),
            model: fields.value(Field::Model).and_then(Value::as_str).map(brief),
        })
    }

    /// Takes the known fields of an object. `in_response`: it describes the response.
    fn collect(&mut self, record: Record, fields: &mut Fields, in_response: bool, depth: usize) -> Result<(), Flaw> {
        for (name, value) in record {
            let Some(mut meaning) = self.names.meaning(&name) else {
                if self.schema.time.is_none() && self.schema.maybe_time.is_none() && depth == 0 && is_like_time(&value)
                {
                    self.schema.maybe_time = Some(brief(&name));
                }
                continue;
            };
            let value = unwrapped(value);
            if value.is_null() {
                continue;
            }
            if depth == 0 || in_response {
                check_served(meaning, &name, &value, depth)?;
            }
            let holds_fields = match meaning.field {
                Field::Request | Field::Response => true,
                Field::Prompt => ["messages", "input", "prompt"].iter().any(|name| value.get(name).is_some()),
                Field::Output => ["usage", "choices"].iter().any(|name| value.get(name).is_some()),
                _ => false,
            };
            match value {
                Value::Object(inner) if holds_fields && depth < DEPTH_MAX => {
                    let is_response = in_response || matches!(meaning.field, Field::Response | Field::Output);
                    self.collect(inner, fields, is_response, depth + 1)?;
                }
                value => {
                    let is_number = value.is_number()
                        || self.is_table && value.as_str().is_some_and(|it| it.parse::<u32>().is_ok());
                    meaning.field = match meaning.field {
                        Field::Prompt if is_number && matches!(meaning.plain, "prompt" | "input") => Field::InputTokens,
                        Field::Output | Field::Response if is_number && meaning.plain != "answer" => {
                            Field::OutputTokens
                        }
                        Field::Prompt | Field::Request if in_response => Field::Output,
                        Field::Request if value.is_array() => Field::Prompt,
                        Field::Response => Field::Output,
                        Field::Tools | Field::Documents if !value.is_array() => continue,
                        Field::Tools | Field::System | Field::Effort if in_response => continue,
                        Field::ResponseId if meaning.plain == "id" && !is_stored_response(&value, in_response) => {
                            continue;
                        }
                        field => field,
                    };
                    fields.offer(Found { name, value, meaning, depth })?;
                }
            }
        }
        Ok(())
    }

    fn learn(&mut self, fields: &Fields) {
        let schema = &mut self.schema;
        if schema.input.is_none() {
            let input = fields.get(Field::UsageDetails).or(fields.get(Field::InputTokens));
            schema.input = input.map(|input| brief(&input.name));
        }
        if schema.time.is_some() {
            return;
        }
        let time = [Field::Time, Field::Date, Field::Delta].into_iter().find_map(|field| fields.get(field));
        schema.time = time.map(|time| (brief(&time.name), time.meaning.unit));
        let has = |field| fields.get(field).is_some();
        let is_timestamp = fields.is_named(Field::Time, "timestamp");
        (schema.format, schema.usual_unit) = match () {
            () if has(Field::ParentChat) => (Some("Bailian"), Some(TimeUnit::S)),
            () if fields.is_named(Field::InputTokens, "requesttokens") => (Some("BurstGPT"), Some(TimeUnit::S)),
            () if fields.is_named(Field::Time, "arrivedat") => (Some("Vidur"), Some(TimeUnit::S)),
            () if fields.is_named(Field::InputTokens, "contexttokens") => (Some("Azure"), None),
            () if fields.is_named(Field::Kind, "calltype") => (Some("LiteLLM"), None),
            () if has(Field::UsageDetails) => (Some("Langfuse"), None),
            () if has(Field::Conversation) => (Some("ShareGPT"), None),
            () if is_timestamp && has(Field::Blocks) => (Some("Mooncake"), Some(TimeUnit::Ms)),
            () if is_timestamp && fields.is_named(Field::InputTokens, "inputlength") => (None, Some(TimeUnit::Ms)),
            () => (None, None),
        };
        schema.usual_block_tokens = has(Field::ParentChat).then_some(16);
    }

    fn stamp(&mut self, fields: &Fields) -> Result<Stamp, Flaw> {
        let date = fields.get(Field::Date);
        let Some(Found { name, value, .. }) = fields.get(Field::Time).or(date) else {
            let delta = fields.get(Field::Delta).map(|delta| self.duration(delta)).transpose()?;
            return Ok(delta.map_or(Stamp::None, Stamp::Delta));
        };
        if let Some(number) = self.numbers.read(name, value, false)? {
            return Ok(Stamp::Number(number));
        }
        let text = value.as_str().unwrap_or_default();
        let is_clock = text.find(':').is_some_and(|colon| colon <= 2);
        let day = date.and_then(|date| date.value.as_str()).filter(|_| is_clock).unwrap_or_default();
        let text = format!("{day} {text}");
        match self.dates.millis(&text) {
            Ok(Some(millis)) => Ok(Stamp::Date(millis)),
            Ok(None) => Err(Flaw::wrong(name, value, "a number from 0 on, or a time such as 2026-01-31 18:15:46.5")),
            Err(AmbiguousDate) => Err(Flaw::Ambiguous(format!(
                "{} is {}, which may begin with the day or the month: say which with --date-order day-first or \
                 --date-order month-first",
                brief(name),
                brief(text.trim())
            ))),
        }
    }

    fn duration(&mut self, found: &Found) -> Result<f64, Flaw> {
        let number = self.numbers.read(&found.name, &found.value, false)?.filter(|number| *number < 1e12);
        number.ok_or_else(|| Flaw::wrong(&found.name, &found.value, "a number from 0 on"))
    }
}

/// Leaves out a record if this field shows that no engine has served it.
fn check_served(meaning: Meaning, name: &str, value: &Value, depth: usize) -> Result<(), Flaw> {
    let word = || value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let omission = match meaning.field {
        Field::Status => {
            let word = word().to_lowercase();
            let is_code = word.parse().is_ok_and(|code: f64| (400.0..600.0).contains(&code));
            (is_code || FAILURES.contains(&word.as_str())).then_some(Omission::Failed)
        }
        Field::Error => {
            (!["", "0", "false", "none", "nan", "ok"].contains(&plain(&word()).as_str())).then_some(Omission::Failed)
        }
        Field::Kind if depth == 0 => {
            let word = word();
            let is_other = OTHER_KINDS.contains(&word.as_str())
                || ["span", "event"].contains(&word.to_lowercase().as_str())
                || OTHER_CALLS.iter().any(|call| word.to_lowercase().contains(call));
            is_other.then_some(Omission::NoRequest)
        }
        _ => None,
    };
    omission.map_or(Ok(()), |omission| Err(Flaw::Omitted(omission, format!("{} is {}", brief(name), brief(&word())))))
}

/// The JSON in a string, if it has some, and `null` for what is empty.
fn unwrapped(value: Value) -> Value {
    let value = match &value {
        Value::String(text) if text.starts_with(['{', '[']) => serde_json::from_str(text).unwrap_or(value),
        _ => value,
    };
    match &value {
        Value::String(text) if text.trim().is_empty() => Value::Null,
        Value::Object(fields) if fields.is_empty() => Value::Null,
        _ => value,
    }
}

/// Whether an `id` can be that of a response which later requests name.
fn is_stored_response(id: &Value, in_response: bool) -> bool {
    let begins = |prefix| id.as_str().is_some_and(|id| id.starts_with(prefix));
    begins("resp") || in_response && !["chatcmpl", "cmpl", "msg_"].into_iter().any(begins)
}

fn is_true(value: &Value) -> bool {
    *value == true || value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("true"))
}

fn is_like_time(value: &Value) -> bool {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    let is_date = |text: &str| text.len() < 40 && !matches!(Dates::default().millis(text), Ok(None));
    number.is_some_and(|it| [1e9..3e9, 1e12..3e12].iter().any(|range| range.contains(&it)))
        || value.as_str().is_some_and(is_date)
}

/// The requests of a conversation, as ShareGPT has them or as messages: one for each response.
fn turns(said: &[Value], prompt: impl Fn(&Value) -> Option<Prompt>) -> Vec<(Option<Prompt>, u32)> {
    let mut messages = Vec::new();
    let mut turns = Vec::new();
    for message in said {
        let either = |one: &str, other: &str| message.get(one).or(message.get(other)).unwrap_or(&Value::Null);
        let content = either("value", "content");
        let role = match either("from", "role").as_str().unwrap_or_default() {
            "gpt" | "assistant" | "chatgpt" | "bard" | "bing" | "model" | "function_call" => "assistant",
            "system" => "system",
            _ => "user",
        };
        if role == "assistant" && !messages.is_empty() && turns.len() < TURNS_MAX {
            turns.push((prompt(&json!(messages)), prompt::output_tokens(content)));
        }
        messages.push(json!({"role": role, "content": content}));
    }
    if turns.is_empty() {
        turns.push((prompt(&json!(messages)), 0));
    }
    turns
}

/// Ids in a list, or in a cell as Python and numpy print them.
fn blocks(found: &Found) -> Result<Vec<u64>, Flaw> {
    let named = |text: &str| text.parse().unwrap_or_else(|_| xxh3_64(text.as_bytes()));
    let id = |id: &Value| match id {
        Value::String(text) => Some(named(text)),
        id => id.as_u64().or_else(|| id.as_i64().map(i64::cast_unsigned)).or_else(|| id.as_f64().map(|id| id as u64)),
    };
    let ids = match &found.value {
        Value::Array(ids) => ids.iter().map(id).collect(),
        Value::String(text) if !text.contains("...") => Some(
            text.split(|it: char| !it.is_alphanumeric() && it != '-').filter(|id| !id.is_empty()).map(named).collect(),
        ),
        _ => None,
    };
    ids.ok_or_else(|| Flaw::wrong(&found.name, &found.value, "a list with an id for each block, such as [0,1,2]"))
}

fn session(value: &Value) -> SessionId {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.trim_end_matches(".0").parse().map_or(SessionId::Text(text), SessionId::Number)
}
