//! One request to an OpenAI-compatible server, timed.
//!
//! Only the events that matter are parsed: the first with text tells the time to first token, the last with `usage`
//! tells where the prompt came from. Parsing every event would make the client the bottleneck of its own measurement.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};
use weft_service::run::chain;
use weft_types::WeftUsage;

/// Response header with the id that weft's router gave the request.
const REQUEST_ID: &str = "x-weft-request-id";
/// Longest event: a usage object is under 1 KiB, a token's chunk too.
const EVENT_BYTES_MAX: usize = 1 << 20;
/// Longest answer in one piece: some million tokens.
const WHOLE_BYTES_MAX: usize = 16 << 20;
/// Most bytes of an error body that are read for its message.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// Sends requests to one server.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Pool<HttpConnector, Full<Bytes>>,
    authorization: Option<String>,
}

/// A completely answered request. Times count from the instant at which it was due.
#[derive(Clone, Copy, Debug)]
pub struct Answered {
    /// Time until the first text: all of it, if the answer is not streamed.
    pub first_token: Duration,
    /// Time until the last event of the answer.
    pub last_token: Duration,
    /// Token counts, as the server reports them.
    pub usage: Usage,
}

/// The `usage` object, with weft's extension where the engine has it.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Usage {
    /// Tokens of the prompt.
    pub prompt_tokens: u64,
    #[serde(default)]
    /// Tokens of the answer.
    pub completion_tokens: u64,
    #[serde(default)]
    prompt_tokens_details: Option<PromptDetails>,
    #[serde(default)]
    /// Where the prompt's tokens came from.
    pub weft: Option<WeftUsage>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct PromptDetails {
    #[serde(default)]
    cached_tokens: Option<u64>,
}

impl Usage {
    /// Prompt tokens that were not computed; 0 if the engine does not report them.
    pub fn cached_tokens(&self) -> u64 {
        self.reported_cached_tokens().unwrap_or(0)
    }

    /// Prompt tokens that were not computed; `None` if the engine does not report them. vLLM does only with
    /// `--enable-prompt-tokens-details`, and only for requests with hits.
    pub fn reported_cached_tokens(&self) -> Option<u64> {
        self.prompt_tokens_details?.cached_tokens
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The request was not sent, or not answered at all.
    #[error("no connection: {0}")]
    Connection(String),
    /// The server answered with an error status.
    #[error("status {}: {message}", .status.as_u16())]
    Status {
        /// Status code.
        status: StatusCode,
        /// Message from the body.
        message: String,
    },
    /// The stream contained an error, or could not be read.
    #[error("the answer was interrupted: {0}")]
    BrokenOff(String),
    /// The stream ended too early.
    #[error("the answer ended without usage and [DONE]")]
    Unfinished,
    /// The answer took longer than this.
    #[error("no complete answer within {}", humantime::format_duration(*.0))]
    Timeout(Duration),
}

#[derive(Deserialize)]
struct Event {
    #[serde(default)]
    choices: Vec<Value>,
    #[serde(default)]
    usage: Option<Usage>,
    #[serde(default)]
    error: Option<ErrorBody>,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

impl Client {
    /// `api_key` is sent with every request.
    pub fn new(api_key: Option<&str>) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let authorization = api_key.map(|key| format!("Bearer {key}"));
        Self { pool: Pool::builder(TokioExecutor::new()).build(connector), authorization }
    }

    /// Sends `body`, and reads the answer. A request for a stream must ask for usage. Also returns the router's id of the
    /// request, which is empty if the server is not weft's router.
    pub async fn ask(
        &self,
        uri: &Uri,
        body: Bytes,
        due: Instant,
        within: Duration,
    ) -> Result<(String, Answered), Failure> {
        match timeout_at(due + within, self.send(uri, body, due)).await {
            Ok(result) => result,
            Err(_) => Err(Failure::Timeout(within)),
        }
    }

    async fn send(&self, uri: &Uri, body: Bytes, due: Instant) -> Result<(String, Answered), Failure> {
        let mut request = Request::builder().method(Method::POST).uri(uri).header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(Full::from(body)).map_err(|error| Failure::Connection(error.to_string()))?;
        let response = self.pool.request(request).await.map_err(|error| Failure::Connection(chain(&error)))?;
        let status = response.status();
        if status != StatusCode::OK {
            return Err(Failure::Status { status, message: message(response.into_body()).await });
        }
        let id = response.headers().get(REQUEST_ID).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
        if response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/json")) {
            return whole(response.into_body(), due).await.map(|answered| (id, answered));
        }
        let mut reading = Reading::default();
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Failure::BrokenOff(chain(&error)))?;
            if let Ok(bytes) = frame.into_data() {
                reading.take(&bytes, due)?;
            }
        }
        reading.finish().map(|answered| (id, answered))
    }
}

/// Reads an answer that comes in one piece.
async fn whole(body: Incoming, due: Instant) -> Result<Answered, Failure> {
    let body =
        Limited::new(body, WHOLE_BYTES_MAX).collect().await.map_err(|error| Failure::BrokenOff(chain(&*error)))?;
    let mut reading = Reading { done: true, ..Reading::default() };
    reading.event(&body.to_bytes(), due)?;
    reading.finish()
}

/// State of an answer that is being read.
#[derive(Default)]
struct Reading {
    rest: BytesMut,
    /// Time of the first event with text.
    first: Option<Duration>,
    last: Option<Duration>,
    usage: Option<Usage>,
    done: bool,
}

impl Reading {
    fn take(&mut self, bytes: &[u8], due: Instant) -> Result<(), Failure> {
        self.rest.extend_from_slice(bytes);
        // An event of this API is one line of data.
        while let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
            let line = self.rest.split_to(end + 1);
            if let Some(data) = line.strip_prefix(b"data:") {
                self.event(data.trim_ascii(), due)?;
            }
        }
        match self.rest.len() {
            0..=EVENT_BYTES_MAX => Ok(()),
            got => Err(Failure::BrokenOff(format!("an event of over {got} bytes"))),
        }
    }

    fn event(&mut self, data: &[u8], due: Instant) -> Result<(), Failure> {
        if data == b"[DONE]" {
            self.done = true;
            return Ok(());
        }
        // Some servers send `"usage":null` in every event.
        let usage = after(data, b"\"usage\":").is_some_and(|value| value.trim_ascii_start().starts_with(b"{"));
        if self.first.is_some() && !usage && after(data, b"\"error\"").is_none() {
            self.last = Some(due.elapsed());
            return Ok(());
        }
        let event: Event = serde_json::from_slice(data).map_err(|error| Failure::BrokenOff(error.to_string()))?;
        if let Some(error) = event.error {
            return Err(Failure::BrokenOff(error.message));
        }
        if !event.choices.is_empty() {
            self.last = Some(due.elapsed());
        }
        if event.choices.iter().any(has_text) {
            self.first = self.first.or(self.last);
        }
        self.usage = event.usage.or(self.usage);
        Ok(())
    }

    fn finish(self) -> Result<Answered, Failure> {
        match (self.last, self.usage, self.done) {
            // Tokens may have no text, such as the one that ends an answer.
            (Some(last_token), Some(usage), true) => {
                Ok(Answered { first_token: self.first.unwrap_or(last_token), last_token, usage })
            }
            _ => Err(Failure::Unfinished),
        }
    }
}

/// Whether a choice of an event has text: the first event of a chat names the role only.
fn has_text(choice: &Value) -> bool {
    let text = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    let said = |delta: &Map<String, Value>| delta.iter().any(|(name, value)| name != "role" && text(value));
    text(&choice["text"]) || choice["delta"].as_object().is_some_and(said)
}

/// The bytes after the first `part` in `data`.
fn after<'a>(data: &'a [u8], part: &[u8]) -> Option<&'a [u8]> {
    let at = data.windows(part.len()).position(|window| window == part)?;
    Some(&data[at + part.len()..])
}

/// The message of an error body in OpenAI's form, or its text.
async fn message(body: Incoming) -> String {
    #[derive(Deserialize)]
    struct Outer {
        error: ErrorBody,
    }
    match Limited::new(body, ERROR_BYTES_MAX).collect().await {
        Ok(body) => {
            let bytes = body.to_bytes();
            let text = || String::from_utf8_lossy(&bytes).chars().take(200).collect();
            serde_json::from_slice::<Outer>(&bytes).map_or_else(|_| text(), |outer| outer.error.message)
        }
        Err(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &str = concat!(
        "data: {\"choices\":[{\"text\":\" a\"}]}\n\n",
        "data: {\"choices\":[{\"text\":\" b\"}]}\n\n",
        "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":70,\"completion_tokens\":2,",
        "\"prompt_tokens_details\":{\"cached_tokens\":64},\"weft\":{\"host\":64,\"computed\":6}}}\n\n",
        "data: [DONE]\n\n",
    );

    fn read(pieces: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<Answered, Failure> {
        let mut reading = Reading::default();
        let due = Instant::now();
        for piece in pieces {
            reading.take(piece.as_ref(), due)?;
        }
        reading.finish()
    }

    #[tokio::test]
    async fn events_are_read_however_they_are_cut() {
        for size in [1, 7, STREAM.len()] {
            let answered = read(STREAM.as_bytes().chunks(size)).unwrap();
            assert_eq!((answered.usage.prompt_tokens, answered.usage.cached_tokens()), (70, 64));
            assert_eq!(answered.usage.weft.unwrap().host, 64);
            assert!(answered.first_token <= answered.last_token);
        }
    }

    #[tokio::test]
    async fn other_servers_write_their_events_in_other_ways() {
        let spaced = STREAM.replace("\n", "\r\n").replace("\":", "\": ");
        let in_one = "data:{\"choices\":[{\"text\":\" a\"}],\"usage\":{\"prompt_tokens\":70}}\n\ndata:[DONE]\n\n";
        for stream in [spaced.as_str(), in_one] {
            assert_eq!(read([stream].iter()).unwrap().usage.prompt_tokens, 70, "{stream}");
        }
    }

    #[tokio::test]
    async fn the_first_token_is_the_first_text() {
        let mut reading = Reading::default();
        let due = Instant::now();
        let mut chat = |delta: &str| {
            reading.take(format!("data: {{\"choices\":[{{\"delta\":{delta}}}]}}\n\n").as_bytes(), due).unwrap();
            reading.first.is_some()
        };
        assert!(!chat(r#"{"role":"assistant","content":""}"#));
        assert!(chat(r#"{"reasoning_content":"Hm"}"#));
    }

    #[tokio::test]
    async fn an_answer_that_stops_early_or_turns_into_an_error_is_a_failure() {
        let cut = &STREAM[..STREAM.len() - "data: [DONE]\n\n".len()];
        assert!(matches!(read([cut].iter()), Err(Failure::Unfinished)));
        let (first, _) = STREAM.split_once("\n\n").unwrap();
        let error = format!("{first}\n\ndata: {{\"error\":{{\"message\":\"gone\"}}}}\n\n");
        assert_eq!(read([error].iter()).unwrap_err().to_string(), "the answer was interrupted: gone");
    }
}
