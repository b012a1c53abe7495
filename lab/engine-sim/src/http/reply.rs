//! Answers in the formats of both APIs, either complete or as server-sent events.
//!
//! The first event of a chat names only the role. It comes together with the first token, as from vLLM 0.32
//! (`entrypoints/openai/chat_completion/serving.py`) and SGLang 0.5.23 (`srt/entrypoints/openai/serving_chat.py`).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Serialize;
use weft_tokens::ModelFiles;

use super::request::{Kind, Refused};
use crate::engine::Sequence;
use crate::metrics::Finish;
use crate::usage::Usage;

/// Formats the answer to one request.
#[derive(Debug)]
pub(crate) struct Reply {
    kind: Kind,
    id: String,
    model: String,
    created: u64,
    files: Arc<ModelFiles>,
    /// The tool that the answer calls after its text.
    tool: Option<String>,
}

/// A chunk, or a complete answer.
#[derive(Serialize)]
struct Envelope<'a> {
    id: &'a str,
    object: &'static str,
    created: u64,
    model: &'a str,
    choices: Vec<Choice<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Usage>,
}

#[derive(Serialize)]
struct Choice<'a> {
    index: u32,
    #[serde(flatten)]
    content: Content<'a>,
    finish_reason: Option<&'static str>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Content<'a> {
    Text(&'a str),
    Message(Message<'a>),
    Delta(Message<'a>),
}

#[derive(Serialize)]
struct Message<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'static str>,
    content: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_calls: Option<[ToolCall<'a>; 1]>,
}

/// A call without arguments. The members are in the order of vLLM 0.32 (`entrypoints/generate/base/protocol.py`).
#[derive(Serialize)]
struct ToolCall<'a> {
    id: &'a str,
    r#type: &'static str,
    index: u32,
    function: CalledFunction<'a>,
}

#[derive(Serialize)]
struct CalledFunction<'a> {
    name: &'a str,
    arguments: &'static str,
}

/// Progress of a stream.
enum Progress {
    Role(Box<Sequence>),
    Tokens(Box<Sequence>),
    Usage(Usage),
    Done,
    Closed,
}

impl Reply {
    pub(crate) fn new(
        kind: Kind,
        number: u64,
        endpoint: &str,
        (model, tool): (String, Option<String>),
        files: Arc<ModelFiles>,
    ) -> Self {
        let prefix = if kind == Kind::Chat { "chatcmpl" } else { "cmpl" };
        let created = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        Self { kind, id: format!("{prefix}-{endpoint}-{number}"), model, created, files, tool }
    }

    /// A single JSON object with the complete answer.
    pub(crate) async fn whole(self, mut sequence: Sequence) -> Result<Response, Refused> {
        let mut tokens = Vec::new();
        while let Some(more) = sequence.next().await? {
            tokens.extend(more);
        }
        let text = self.files.decode(&tokens)?;
        let content = match self.kind {
            Kind::Chat => {
                let role = Some("assistant");
                Content::Message(Message { role, content: &text, tool_calls: self.called(sequence.finish()) })
            }
            Kind::Completion => Content::Text(&text),
        };
        let finish_reason = sequence.finish().map(|finish| self.reason(finish));
        let choices = vec![Choice { index: 0, content, finish_reason }];
        let object = if self.kind == Kind::Chat { "chat.completion" } else { "text_completion" };
        Ok(Json(self.envelope(object, choices, Some(sequence.usage))).into_response())
    }

    /// Sends events as tokens are generated. A client cancels by disconnecting, which drops the body and with it the
    /// sequence.
    pub(crate) fn stream(self, sequence: Sequence, include_usage: bool) -> Response {
        let sequence = Box::new(sequence);
        let first = if self.kind == Kind::Chat { Progress::Role(sequence) } else { Progress::Tokens(sequence) };
        let events = stream::unfold((self, first), move |(reply, progress)| async move {
            let next = reply.next(progress, include_usage).await;
            // The status has been sent, so an error becomes an event.
            let (bytes, progress) = next.unwrap_or_else(|refused| Some((event(&refused.body()), Progress::Done)))?;
            Some((Ok::<_, Infallible>(bytes), (reply, progress)))
        });
        let headers = [(CONTENT_TYPE, "text/event-stream; charset=utf-8"), (CACHE_CONTROL, "no-cache")];
        (headers, Body::from_stream(events)).into_response()
    }

    /// Waits for the next event. `None` after the last.
    async fn next(&self, progress: Progress, include_usage: bool) -> Result<Option<(Bytes, Progress)>, Refused> {
        Ok(Some(match progress {
            Progress::Role(mut sequence) => {
                sequence.first().await?;
                let role = Content::Delta(Message { role: Some("assistant"), content: "", tool_calls: None });
                (self.chunk(role, None), Progress::Tokens(sequence))
            }
            Progress::Tokens(mut sequence) => {
                let text = self.files.decode(&sequence.next().await?.unwrap_or_default())?;
                let content = match self.kind {
                    Kind::Chat => {
                        let tool_calls = self.called(sequence.finish());
                        Content::Delta(Message { role: None, content: &text, tool_calls })
                    }
                    Kind::Completion => Content::Text(&text),
                };
                let event = self.chunk(content, sequence.finish());
                let progress = match sequence.finish() {
                    None => Progress::Tokens(sequence),
                    Some(_) if include_usage => Progress::Usage(sequence.usage),
                    Some(_) => Progress::Done,
                };
                (event, progress)
            }
            Progress::Usage(usage) => {
                (event(&self.envelope(self.chunk_object(), Vec::new(), Some(usage))), Progress::Done)
            }
            Progress::Done => (Bytes::from_static(b"data: [DONE]\n\n"), Progress::Closed),
            Progress::Closed => return Ok(None),
        }))
    }

    /// The call of the tool, which comes with the last token.
    fn called(&self, finish: Option<Finish>) -> Option<[ToolCall<'_>; 1]> {
        let name = self.tool.as_deref().filter(|_| finish.is_some())?;
        let function = CalledFunction { name, arguments: "{}" };
        Some([ToolCall { id: &self.id, r#type: "function", index: 0, function }])
    }

    fn reason(&self, finish: Finish) -> &'static str {
        if self.tool.is_some() { "tool_calls" } else { finish.as_str() }
    }

    fn chunk(&self, content: Content<'_>, finish: Option<Finish>) -> Bytes {
        let choices = vec![Choice { index: 0, content, finish_reason: finish.map(|finish| self.reason(finish)) }];
        event(&self.envelope(self.chunk_object(), choices, None))
    }

    fn chunk_object(&self) -> &'static str {
        if self.kind == Kind::Chat { "chat.completion.chunk" } else { "text_completion" }
    }

    fn envelope<'a>(&'a self, object: &'static str, choices: Vec<Choice<'a>>, usage: Option<Usage>) -> Envelope<'a> {
        Envelope { id: &self.id, object, created: self.created, model: &self.model, choices, usage }
    }
}

fn event(body: &impl Serialize) -> Bytes {
    let mut bytes = b"data: ".to_vec();
    serde_json::to_writer(&mut bytes, body).expect("strings and numbers are always JSON, and memory takes them");
    bytes.extend_from_slice(b"\n\n");
    bytes.into()
}
