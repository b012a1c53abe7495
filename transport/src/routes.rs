//! The methods that a process serves, each with the roles that may call it and its handler.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::oneshot;
use weft_types::Role;
use weft_types::rpc::{Message, Method};

use crate::subscription::Sink;
use crate::threads::Threads;
use crate::{AskRelease, BlockSource, Peer, Publisher, Refusal, RefusalCode, Release};

/// Calls served at a time, all peers together, unless [`Routes::calls_max`] says otherwise. Each may hold a request and
/// a response of 4 MiB; most hold a few hundred bytes.
const CALLS_MAX: usize = 1024;
/// Subscriptions served at a time, unless [`Routes::subscriptions_max`] says otherwise.
const SUBSCRIPTIONS_MAX: usize = 256;
/// Fetches served at a time. Each pins a block or two and has up to a send window in flight.
const FETCHES_MAX: usize = 256;

/// Table of handlers.
pub struct Routes {
    pub(crate) methods: HashMap<u16, Route>,
    pub(crate) blocks: Option<BlockRoute>,
    /// The threads among which fetches over TCP are divided.
    pub(crate) threads: Option<Threads>,
    pub(crate) limits: Limits,
}

/// Maximum number of requests served at a time, by kind. Further requests are refused as `Overloaded`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) calls: usize,
    pub(crate) subscriptions: usize,
    pub(crate) fetches: usize,
}

/// Route of one method.
pub(crate) struct Route {
    pub(crate) name: &'static str,
    pub(crate) roles: &'static [Role],
    pub(crate) request_bytes_max: usize,
    pub(crate) handler: Handler,
}

/// Route of block fetches.
pub(crate) struct BlockRoute {
    pub(crate) roles: &'static [Role],
    pub(crate) source: Arc<dyn BlockSource>,
}

pub(crate) type HandlerFuture<T> = Pin<Box<dyn Future<Output = Result<T, Refusal>> + Send>>;
type CallHandler = dyn Fn(Peer, &[u8]) -> HandlerFuture<Vec<u8>> + Send + Sync;
type SubscriptionHandler = dyn Fn(Peer, &[u8], Sink) -> SubscriptionStart + Send + Sync;

/// A type-erased handler: it takes and returns encoded messages.
pub(crate) enum Handler {
    Call(Box<CallHandler>),
    Subscription(Box<SubscriptionHandler>),
}

/// A started subscription handler, or the stream and the reason why the request could not be decoded.
pub(crate) type SubscriptionStart = Result<(HandlerFuture<()>, oneshot::Receiver<Sink>), (Sink, Refusal)>;

impl Routes {
    /// Routes with the one method that every process serves: [`AskRelease`].
    #[must_use]
    pub fn new() -> Self {
        let limits = Limits { calls: CALLS_MAX, subscriptions: SUBSCRIPTIONS_MAX, fetches: FETCHES_MAX };
        let routes = Self { methods: HashMap::new(), blocks: None, threads: None, limits };
        routes.rpc::<AskRelease, _, _>(&[Role::Admin], |_, ()| std::future::ready(Ok(Release::ours())))
    }

    /// Adds a call. Callers with a role that is not in `roles` get `Forbidden`, which both sides log. The handler is
    /// dropped when its caller is gone.
    ///
    /// # Panics
    /// If the method's number already has a route.
    #[must_use]
    pub fn rpc<M, F, R>(self, roles: &'static [Role], handler: F) -> Self
    where
        M: Method,
        F: Fn(Peer, M::Request) -> R + Send + Sync + 'static,
        R: Future<Output = Result<M::Response, Refusal>> + Send + 'static,
    {
        let call = move |peer, body: &[u8]| -> HandlerFuture<Vec<u8>> {
            match decode::<M>(body) {
                Ok(request) => {
                    let answer = handler(peer, request);
                    Box::pin(async move { encode::<M>(&answer.await?) })
                }
                Err(refusal) => Box::pin(std::future::ready(Err(refusal))),
            }
        };
        self.route::<M>(roles, Handler::Call(Box::new(call)))
    }

    /// Adds a subscription. It ends once the handler's future has completed and its [`Publisher`] is dropped. The
    /// handler is dropped when its subscriber is gone.
    ///
    /// # Panics
    /// If the method's number already has a route.
    #[must_use]
    pub fn subscription<M, F, R>(self, roles: &'static [Role], handler: F) -> Self
    where
        M: Method,
        F: Fn(Peer, M::Request, Publisher<M::Response>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        let subscription = move |peer, body: &[u8], send| -> SubscriptionStart {
            match decode::<M>(body) {
                Ok(request) => {
                    let (publisher, back) = Publisher::new(send, M::RESPONSE_BYTES_MAX);
                    Ok((Box::pin(handler(peer, request, publisher)), back))
                }
                Err(refusal) => Err((send, refusal)),
            }
        };
        self.route::<M>(roles, Handler::Subscription(Box::new(subscription)))
    }

    /// Serves blocks from `source` to peers with these roles.
    #[must_use]
    pub fn blocks(mut self, roles: &'static [Role], source: Arc<dyn BlockSource>) -> Self {
        self.blocks = Some(BlockRoute { roles, source });
        self
    }

    /// Sets how many calls are served at a time (default 1,024). Further calls are refused as `Overloaded`.
    #[must_use]
    pub fn calls_max(mut self, max: usize) -> Self {
        self.limits.calls = max;
        self
    }

    /// Sets how many subscriptions are served at a time (default 256). Further ones are refused as `Overloaded`.
    #[must_use]
    pub fn subscriptions_max(mut self, max: usize) -> Self {
        self.limits.subscriptions = max;
        self
    }

    fn route<M: Method>(mut self, roles: &'static [Role], handler: Handler) -> Self {
        let route = Route { name: M::NAME, roles, request_bytes_max: M::REQUEST_BYTES_MAX, handler };
        let before = self.methods.insert(M::ID, route);
        assert!(before.is_none(), "two routes have the number {}", M::ID);
        self
    }
}

impl Default for Routes {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names: Vec<_> = self.methods.values().map(|route| route.name).collect();
        names.sort_unstable();
        f.debug_struct("Routes").field("methods", &names).field("blocks", &self.blocks.is_some()).finish()
    }
}

fn decode<M: Method>(body: &[u8]) -> Result<M::Request, Refusal> {
    M::Request::decode(body).map_err(|error| Refusal::new(RefusalCode::BadRequest, format!("{}: {error}", M::NAME)))
}

fn encode<M: Method>(response: &M::Response) -> Result<Vec<u8>, Refusal> {
    let body = response.encode();
    if body.len() > M::RESPONSE_BYTES_MAX {
        let len = body.len();
        let max = M::RESPONSE_BYTES_MAX;
        let message = format!("{}: response of {len} bytes, at most {max} allowed", M::NAME);
        return Err(Refusal::new(RefusalCode::Failed, message));
    }
    Ok(body)
}
