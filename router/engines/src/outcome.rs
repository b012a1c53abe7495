//! How requests end, as metrics count them.

use http::StatusCode;

use crate::endpoint::Reply;

/// How a request ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// An engine's answer was passed on completely, and was no error.
    Answered,
    /// An engine's answer was passed on completely, and was an error of the client's (4xx): it counts as answered.
    Declined,
    /// Refused by the router, since the request was wrong.
    BadRequest,
    /// Refused by the router, since it had no valid API key.
    Unauthorized,
    /// Refused by the router or by engines: too many requests, or no endpoint for them.
    Refused,
    /// No endpoint answered, or only with a server error.
    Failed,
    /// The answer broke off in the middle: the engine failed, or the router had to stop.
    Broken,
    /// The client disconnected before the answer's end.
    Cancelled,
}

impl Outcome {
    /// Outcome of a request whose answer has this status and is passed on completely.
    pub fn of(status: StatusCode) -> Self {
        match status {
            _ if Reply::of(status) == Reply::Full => Self::Refused,
            _ if status.is_server_error() => Self::Failed,
            _ if status.is_client_error() => Self::Declined,
            _ => Self::Answered,
        }
    }

    /// All outcomes, in the order in which they are declared.
    pub const ALL: [Self; 8] = [
        Self::Answered,
        Self::Declined,
        Self::BadRequest,
        Self::Unauthorized,
        Self::Refused,
        Self::Failed,
        Self::Broken,
        Self::Cancelled,
    ];

    /// Name in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Answered | Self::Declined => "answered",
            Self::BadRequest => "bad_request",
            Self::Unauthorized => "unauthorized",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Broken => "broken",
            Self::Cancelled => "cancelled",
        }
    }
}
