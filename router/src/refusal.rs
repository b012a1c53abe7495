//! Why a request is refused, and the error that its client gets, in the format of its API.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde_json::json;
use weft_engines::outcome::Outcome;
use weft_policy::Why;
use weft_prompts::scan::BadRequest;

/// Tells OpenAI's and Anthropic's clients not to send a request again, as they do by default after a 502.
const SHOULD_RETRY_HEADER: HeaderName = HeaderName::from_static("x-should-retry");

/// Why a request was refused, or got no answer from an engine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    BadRequest(String),
    #[error("no API key: send one as 'Authorization: Bearer weft_…' or 'x-api-key: weft_…'")]
    NoKey,
    #[error("unknown API key: ask the operator of this cluster for one")]
    WrongKey,
    #[error("the API keys are not loaded yet: try again in a second")]
    KeysNotLoaded,
    #[error("model '{asked}' is not served here; known models: {known}")]
    UnknownModel { asked: String, known: String },
    #[error(
        "some engines have not been discovered yet, or have not listed their models: try again in a second; known \
         models: {known}"
    )]
    ModelsNotLoaded { known: String },
    #[error("unknown path {path}: {hint}")]
    UnknownPath { path: String, hint: &'static str },
    #[error("{path} accepts only {allowed}")]
    Method { path: String, allowed: &'static str },
    #[error("the body exceeds the limit of {bytes_max} bytes: send a shorter one")]
    TooLarge { bytes_max: u64 },
    #[error("the body is encoded as '{encoding}': expected plain JSON, without a content-encoding header")]
    Encoding { encoding: String },
    #[error("the body did not arrive within {within:?}: try again")]
    SlowBody { within: Duration },
    #[error("the limit of {in_flight} requests in flight is reached: try again in a second")]
    Overloaded { in_flight: usize },
    #[error("the request buffers are full: try again in a second")]
    BodiesFull,
    #[error("this tenant has reached its limit of {in_flight} requests in flight: try again in a second")]
    TenantBusy { in_flight: usize },
    #[error("{}: try again in {} s", reason(*.why), seconds(*.retry_after))]
    NotLetThrough { why: Why, retry_after: Duration },
    #[error("no endpoint of model '{model}' is healthy: try again in a second")]
    NoEndpoint { model: String },
    #[error("endpoint {endpoint} failed before it answered: {reason}")]
    Upstream { endpoint: String, reason: String },
    #[error(
        "endpoint {endpoint} has sent nothing since it got this request, and answers no probes. The request may be to \
         blame, so it is not tried again: send it again only if the engine's log names another cause"
    )]
    FellSilent { endpoint: String },
    #[error(
        "two endpoints fell silent after they got this same request, so it is refused for ten minutes: see the engines' \
         logs, and change the request"
    )]
    Quarantined,
    #[error("this router is shutting down, and the engine did not answer in time: try again in a second")]
    ShuttingDown,
}

impl From<BadRequest> for Refusal {
    fn from(BadRequest(reason): BadRequest) -> Self {
        Self::BadRequest(reason)
    }
}

impl Refusal {
    /// HTTP status, and the error code in the body, by which programs tell errors apart.
    fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "invalid_request"),
            Self::NoKey | Self::WrongKey => (StatusCode::UNAUTHORIZED, "invalid_api_key"),
            Self::KeysNotLoaded => (StatusCode::SERVICE_UNAVAILABLE, "keys_not_loaded"),
            Self::UnknownModel { .. } => (StatusCode::NOT_FOUND, "model_not_found"),
            Self::ModelsNotLoaded { .. } => (StatusCode::SERVICE_UNAVAILABLE, "models_not_loaded"),
            Self::UnknownPath { .. } => (StatusCode::NOT_FOUND, "unknown_url"),
            Self::Method { .. } => (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed"),
            Self::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "body_too_large"),
            Self::Encoding { .. } => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_encoding"),
            Self::SlowBody { .. } => (StatusCode::REQUEST_TIMEOUT, "body_timeout"),
            Self::Overloaded { .. } | Self::BodiesFull => (StatusCode::SERVICE_UNAVAILABLE, "overloaded"),
            Self::TenantBusy { .. } | Self::NotLetThrough { .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "rate_limit_exceeded")
            }
            Self::NoEndpoint { .. } => (StatusCode::SERVICE_UNAVAILABLE, "no_endpoint"),
            Self::Upstream { .. } | Self::FellSilent { .. } | Self::Quarantined => {
                (StatusCode::BAD_GATEWAY, "endpoint_failed")
            }
            Self::ShuttingDown => (StatusCode::SERVICE_UNAVAILABLE, "shutting_down"),
        }
    }

    /// Outcome as which the metrics count a request that was refused for this reason.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Upstream { .. } | Self::FellSilent { .. } => Outcome::Failed,
            Self::ShuttingDown => Outcome::Broken,
            Self::NoKey | Self::WrongKey | Self::KeysNotLoaded => Outcome::Unauthorized,
            Self::NotLetThrough { .. } | Self::TenantBusy { .. } => Outcome::Refused,
            refusal if refusal.status_and_code().0.is_client_error() => Outcome::BadRequest,
            _ => Outcome::Refused,
        }
    }

    /// The error response, in the format of this API.
    pub(crate) fn into_response(self, api: Api) -> Response<Bytes> {
        let (status, code) = self.status_and_code();
        let mut response = json(status, &api.error(status, code, &self.to_string()));
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            let after = if let Self::NotLetThrough { retry_after, .. } = self { seconds(retry_after) } else { 1 };
            response.headers_mut().insert(RETRY_AFTER, after.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Self::FellSilent { .. } | Self::Quarantined = self {
            response.headers_mut().insert(SHOULD_RETRY_HEADER, HeaderValue::from_static("false"));
        }
        if let Self::Method { allowed, .. } = self {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
        }
        response
    }
}

/// Tells the client why admission control refused its request.
fn reason(why: Why) -> &'static str {
    match why {
        Why::Full => "the queue is full",
        Why::Rate => "this tenant has used up its tokens per second",
        Why::Deadline => "the wait in the queue would exceed the deadline",
    }
}

/// Value of `Retry-After`: whole seconds, rounded up, and at least one.
fn seconds(span: Duration) -> u64 {
    span.as_secs().saturating_add(u64::from(span.subsec_nanos() > 0)).max(1)
}

/// The API that a client speaks, which determines the format of errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Api {
    OpenAi,
    Anthropic,
}

impl Api {
    /// The API that a path belongs to.
    pub(crate) fn of(path: &str) -> Self {
        if path.starts_with("/v1/messages") { Self::Anthropic } else { Self::OpenAi }
    }

    /// Event that tells a client why its stream ends early. It begins with an empty line, so that it is read even if
    /// the event before it was cut off in the middle.
    pub(crate) fn event(self, code: &str, message: &str) -> Bytes {
        let error = self.error(StatusCode::BAD_GATEWAY, code, message);
        match self {
            Self::OpenAi => format!("\n\ndata: {error}\n\n"),
            Self::Anthropic => format!("\n\nevent: error\ndata: {error}\n\n"),
        }
        .into()
    }

    /// An error in the format of this API, with the type that goes with the status. Anthropic's errors have no code.
    fn error(self, status: StatusCode, code: &str, message: &str) -> serde_json::Value {
        match self {
            Self::OpenAi => {
                let kind = match status {
                    StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
                    StatusCode::SERVICE_UNAVAILABLE => "overloaded_error",
                    status if status.is_client_error() => "invalid_request_error",
                    _ => "server_error",
                };
                json!({"error": {"message": message, "type": kind, "param": null, "code": code}})
            }
            Self::Anthropic => {
                let kind = match status {
                    StatusCode::UNAUTHORIZED => "authentication_error",
                    StatusCode::NOT_FOUND => "not_found_error",
                    StatusCode::PAYLOAD_TOO_LARGE => "request_too_large",
                    StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
                    StatusCode::SERVICE_UNAVAILABLE => "overloaded_error",
                    status if status.is_client_error() => "invalid_request_error",
                    _ => "api_error",
                };
                json!({"type": "error", "error": {"type": kind, "message": message}})
            }
        }
    }
}

/// The beginning of a client's text, for an answer that repeats it.
pub(crate) fn brief(text: &str) -> String {
    const CHARS_MAX: usize = 80;
    text.chars().take(CHARS_MAX).collect()
}

/// A response with a JSON body.
pub(crate) fn json(status: StatusCode, value: &serde_json::Value) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(value.to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    /// The codes are read from this file, so that a new one cannot be forgotten.
    #[test]
    fn the_manual_has_each_error_code_with_its_status() {
        let manual = include_str!("../../docs/http.md");
        let source = include_str!("refusal.rs").split_once("fn status_and_code").unwrap().1;
        let arms = source.split_once("fn outcome").unwrap().0.split("(StatusCode::").skip(1);
        let mut codes = 0;
        for (constant, rest) in arms.filter_map(|arm| arm.split_once(", \"")) {
            let code = rest.split('"').next().unwrap();
            let row = manual.lines().find(|row| row.contains(&format!(" | `{code}` | ")));
            let status = &row.unwrap_or_else(|| panic!("{code} is missing in docs/http.md"))[2..5];
            let reason = status.parse::<http::StatusCode>().unwrap().canonical_reason().unwrap();
            assert_eq!(reason.to_uppercase().replace(' ', "_"), constant, "{code}");
            codes += 1;
        }
        assert!(codes >= 15, "only {codes} codes were found");
    }
}
