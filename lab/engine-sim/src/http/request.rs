//! Parsing of request bodies, and errors for invalid ones.

use axum::Json;
use axum::extract::rejection::BytesRejection;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use weft_tokens::{ModelFiles, TokensError};
use weft_types::Salts;

use super::tools::{self, Tool};
use crate::engine::{EngineError, Job};

/// The API of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Chat,
    Completion,
}

/// A parsed request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) job: Job,
    pub(crate) model: String,
    /// Set if the answer is to be streamed as server-sent events.
    pub(crate) stream: Option<StreamOptions>,
    /// The tool that the answer calls at its end.
    pub(crate) tool: Option<String>,
}

/// `stream_options` of a request.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(expecting = "an object with include_usage")]
pub(crate) struct StreamOptions {
    #[serde(default)]
    pub(crate) include_usage: bool,
}

/// Fields that both APIs have besides the prompt, as far as they are simulated. Sampling parameters are accepted but
/// have no effect: the answer depends only on the prompt.
#[derive(Debug, Deserialize)]
#[serde(expecting = "a JSON object with a model and a prompt")]
struct Body {
    /// If missing or empty, the served model is used. Without a serde default, so that `[]` is not accepted as a body.
    model: Option<String>,
    #[serde(default)]
    max_tokens: Option<usize>,
    #[serde(default)]
    max_completion_tokens: Option<usize>,
    #[serde(default, deserialize_with = "lenient_bool")]
    stream: bool,
    #[serde(default)]
    stream_options: Option<StreamOptions>,
    #[serde(default)]
    ignore_eos: Option<bool>,
    #[serde(default)]
    n: Option<u32>,
    #[serde(default)]
    best_of: Option<u32>,
    #[serde(default)]
    echo: Option<bool>,
    #[serde(default)]
    messages: Option<Vec<IgnoredAny>>,
    #[serde(default)]
    cache_salt: Option<String>,
    #[serde(default)]
    kv_transfer_params: Value,
    #[serde(default)]
    tools: Option<Vec<Tool>>,
    #[serde(default)]
    tool_choice: Option<Tool>,
}

/// An error response in OpenAI's format.
#[derive(Debug)]
pub(crate) struct Refused {
    status: StatusCode,
    kind: &'static str,
    message: String,
}

/// Parses a request and tokenises its prompt.
pub(crate) fn parse(kind: Kind, bytes: &[u8], files: &ModelFiles, served: &[String]) -> Result<Request, Refused> {
    let body: Body =
        serde_json::from_slice(bytes).map_err(|error| Refused::bad_request(format!("invalid body: {error}")))?;
    let model = body.model.filter(|model| !model.is_empty()).or_else(|| served.first().cloned()).unwrap_or_default();
    if !served.contains(&model) {
        return Err(Refused::unknown_model(&model, served));
    }
    if [body.n, body.best_of].into_iter().flatten().any(|n| n != 1) {
        return Err(Refused::bad_request("n and best_of must be 1: send one request for each answer".to_owned()));
    }
    if body.echo == Some(true) {
        return Err(Refused::bad_request("echo is not simulated: leave it out".to_owned()));
    }
    if kind == Kind::Chat && body.messages.is_some_and(|messages| messages.is_empty()) {
        return Err(Refused::bad_request("messages is empty: it must have at least one message".to_owned()));
    }
    if body.cache_salt.as_ref().is_some_and(|salt| !Salts::is_taken_by_vllm(salt)) {
        let expected = "1 to 128 characters, none of them @, /, \\ or NUL";
        return Err(Refused::bad_request(format!("invalid cache_salt: expected {expected}")));
    }
    let max_tokens = body.max_completion_tokens.or(body.max_tokens);
    if max_tokens == Some(0) {
        return Err(Refused::bad_request("max_tokens must be at least 1".to_owned()));
    }
    let choice = body.tool_choice.filter(|_| kind == Kind::Chat);
    let tool =
        tools::called(choice, &body.tools.unwrap_or_default()).map_err(|why| Refused::bad_request(why.to_owned()))?;
    let prompt = match kind {
        Kind::Chat => files.chat_prompt(bytes)?,
        Kind::Completion => files.completion_prompt(bytes)?,
    };
    if prompt.is_empty() {
        return Err(Refused::bad_request("the prompt is empty: it must have at least one token".to_owned()));
    }
    let ignore_eos = body.ignore_eos.unwrap_or(false);
    let tag = body.kv_transfer_params["weft_tag"].as_str().and_then(|tag| tag.parse().ok());
    let job = Job { prompt, salt: body.cache_salt, tag, max_tokens, ignore_eos };
    let stream = body.stream.then(|| body.stream_options.unwrap_or_default());
    Ok(Request { job, model, stream, tool })
}

/// Parses a boolean as vLLM does with pydantic, which also accepts strings and numbers.
fn lenient_bool<'de, D: Deserializer<'de>>(value: D) -> Result<bool, D::Error> {
    let value = Value::deserialize(value)?;
    let word = value.as_str().map_or_else(|| value.to_string(), str::to_lowercase);
    match word.as_str() {
        "true" | "1" | "yes" | "on" | "t" | "y" => Ok(true),
        "false" | "null" | "0" | "no" | "off" | "f" | "n" => Ok(false),
        _ => Err(D::Error::custom("expected true or false as stream")),
    }
}

impl Refused {
    /// The error in OpenAI's format, which is also that of an event in a stream.
    pub(crate) fn body(&self) -> Value {
        json!({"error": {"message": self.message, "type": self.kind, "param": null, "code": self.status.as_u16()}})
    }

    fn bad_request(message: String) -> Self {
        Self { status: StatusCode::BAD_REQUEST, kind: "invalid_request_error", message }
    }

    fn unknown_model(asked: &str, served: &[String]) -> Self {
        let asked: String = asked.chars().take(80).collect();
        let message = format!("the model '{asked}' does not exist: this engine serves {}", served.join(", "));
        Self { status: StatusCode::NOT_FOUND, kind: "not_found_error", message }
    }

    pub(crate) fn unknown_path(path: &str) -> Self {
        let path: String = path.chars().take(80).collect();
        let message = format!(
            "unknown path {path}: expected /v1/chat/completions, /v1/completions, /v1/models, /health or /metrics"
        );
        Self { status: StatusCode::NOT_FOUND, kind: "not_found_error", message }
    }

    pub(crate) fn method(method: &Method, path: &str) -> Self {
        let message = format!("{path} does not accept {method}: see the header 'allow'");
        Self { status: StatusCode::METHOD_NOT_ALLOWED, kind: "invalid_request_error", message }
    }

    pub(crate) fn draining() -> Self {
        let message = "this engine is shutting down: try another replica".to_owned();
        Self { status: StatusCode::SERVICE_UNAVAILABLE, kind: "unavailable_error", message }
    }
}

impl From<TokensError> for Refused {
    fn from(error: TokensError) -> Self {
        match error {
            TokensError::Tokenizer(_) => Self {
                status: StatusCode::INTERNAL_SERVER_ERROR,
                kind: "internal_server_error",
                message: error.to_string(),
            },
            TokensError::Unsupported(what) => Self::bad_request(format!("a simulated engine cannot read it: {what}")),
            _ => Self::bad_request(error.to_string()),
        }
    }
}

impl From<BytesRejection> for Refused {
    fn from(rejection: BytesRejection) -> Self {
        Self { status: rejection.status(), kind: "invalid_request_error", message: rejection.body_text() }
    }
}

impl From<EngineError> for Refused {
    fn from(error: EngineError) -> Self {
        let (status, kind) = match error {
            EngineError::TooLong { .. } => (StatusCode::BAD_REQUEST, "invalid_request_error"),
            EngineError::Busy { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unavailable_error"),
            EngineError::Corrupt(_) => (StatusCode::INTERNAL_SERVER_ERROR, "kv_mismatch_error"),
        };
        Self { status, kind, message: error.to_string() }
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        (self.status, Json(self.body())).into_response()
    }
}
