//! Limits on requests and connections.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use weft_engines::upstream::{EngineKey, Upstream};
use weft_service::config::duration;
use weft_types::ByteSize;

/// Limits on requests and connections. Fields that serde skips are changed only by tests.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Largest request body, in bytes; a larger one is answered 413. It cannot exceed `bodies`. Default 32 MiB: as much
    /// as Anthropic's API accepts, and more than vLLM's 25 MiB for an audio file. A body of more than 4 MiB is routed by
    /// its size, not by its tokens. To read prompts as tokens takes memory beside `bodies`, at worst some 1.2 GiB for
    /// large prompts, and a cache of words of 140 MiB per model and thread, with two or three threads per core
    /// (docs/adr/0030).
    pub body: ByteSize,
    /// Most bytes of request bodies that are held at the same time, each until an engine answers. A request that finds
    /// no room is answered 503 with `Retry-After`. For a stream of `/v1/responses`, the events that announce it are held,
    /// too, up to twice the size of its body. Default 1 GiB.
    pub bodies: ByteSize,
    /// Most requests in flight at the same time; one more is answered 503 with `Retry-After`. Default 12,000. An idle
    /// stream takes some 55 KiB, and two open files.
    pub requests: usize,
    /// Most requests of one tenant in flight at the same time; one more is answered 429 with `Retry-After`. Callers
    /// without an API key count as one tenant. Default 0: as many as `requests`.
    pub requests_per_tenant: usize,
    /// Most open connections of clients; more wait in the listener's backlog. Default 16,000. Even a client without an
    /// API key can make a connection hold 64 KiB. Set it above `requests`: otherwise, clients wait for a connection
    /// where they would be answered 503.
    pub connections: usize,
    /// Timeout for a client to send the head of a request, and for a connection to idle between requests, after which
    /// the connection is closed. Default 75 s. It has to exceed the idle timeout of a proxy in front of the router,
    /// which could otherwise send a request on a connection that is being closed. If API keys are required, a new
    /// connection is closed after 10 s, or after this time if it is shorter, unless a request with a valid key has come.
    #[serde(with = "duration")]
    pub head_within: Duration,
    /// Timeout for a client to send a whole request body, after which the request is answered 408. Default 60 s.
    #[serde(with = "duration")]
    pub body_within: Duration,
    /// Timeout for a client that has stopped reading its answer, after which the connection is closed. Default 60 s.
    #[serde(skip)]
    pub client_stall: Duration,
    /// Timeout for connecting to an endpoint, after which the request goes to another one. Default 2 s. If all engines
    /// of a model were replaced, its requests wait as long for the new ones to list it.
    #[serde(skip)]
    pub connect_within: Duration,
    /// How long requests wait for a healthy engine if their model has none, for autoscalers that start engines when
    /// requests wait. After that, they are answered 503. Up to half of `requests` may wait at the same time, with up to
    /// half of `bodies`. If a model has had no engine since the router started, its requests wait only if it is in
    /// `models` or `aliases`, or in `models` of one of the `endpoints`. Default 0s: they are answered at once.
    #[serde(with = "duration")]
    pub engine_within: Duration,
    /// Timeout for the first byte of an endpoint's answer, after which the request is answered 502. It covers the
    /// endpoint's queue and prefill, and all tokens of an answer that is not streamed. Comments in a stream do not
    /// count, nor do events that only announce a response of `/v1/responses`. Default 10 min.
    #[serde(with = "duration")]
    pub first_byte_within: Duration,
    /// Timeout for an endpoint that sends nothing in the middle of an answer, after which the answer is aborted, even if
    /// the endpoint is healthy. Default 30 min: engines send a tool call only when it is complete.
    #[serde(with = "duration")]
    pub endpoint_stall: Duration,
    /// Whether a request goes to another endpoint if the first one crashed after accepting it, or answered 429, 500,
    /// 502, 503 or 504. Default true. With false, a request that crashes its engine cannot crash a second one, but all
    /// other requests that the engine had are answered 502. A request that no engine accepted, because none was reached
    /// or because one refused `engine_key_file`'s key, goes to others in any case.
    pub retry: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body: ByteSize::from_mib(32),
            bodies: ByteSize::from_mib(1024),
            requests: 12_000,
            requests_per_tenant: 0,
            connections: 16_000,
            head_within: Duration::from_secs(75),
            body_within: Duration::from_secs(60),
            client_stall: Duration::from_secs(60),
            connect_within: Duration::from_secs(2),
            engine_within: Duration::ZERO,
            first_byte_within: Duration::from_secs(600),
            endpoint_stall: Duration::from_secs(1800),
            retry: true,
        }
    }
}

impl Limits {
    /// A client for requests to engines. `key`: API key for those that have none of their own.
    pub(crate) fn upstream(&self, key: Option<Arc<EngineKey>>) -> Upstream {
        Upstream::new(self.connect_within, self.first_byte_within, key)
    }

    /// Largest request body that is accepted, in bytes. A larger one than all `bodies` together would never find room.
    pub(crate) fn body_bytes_max(&self) -> u64 {
        self.body.bytes().min(self.bodies.bytes())
    }

    /// Timeout for the first request with a valid API key, if keys are required. After it, a new connection is closed,
    /// even in the middle of a request: otherwise, clients without a key could occupy all connections.
    pub(crate) fn first_request_within(&self) -> Duration {
        Duration::from_secs(10).min(self.head_within)
    }
}
