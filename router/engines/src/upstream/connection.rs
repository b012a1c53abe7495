//! One HTTP connection to an engine, polled by the task that waits for its answer.
//!
//! hyper expects a connection to be polled apart from its requests, usually in a task of its own. Then every part of an
//! answer wakes that task, which wakes the one that waits. Here, the waiting task polls the connection itself, and what
//! has arrived is there on return. It polls the connection only while its [`WakeFlag`] is set: the task is also woken
//! by its client, and polled for more after each event of a stream.
//!
//! Compared with hyper-util's client, this saves 3 of the 50 µs of CPU time that a request costs in the router
//! (`engine_request_cpu` in `weft bench router`). That client also hides its sockets, which show whether a request can
//! be sent again: see [`Connection::was_closed_before`].

use std::error::Error;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::sleep;
use weft_service::run::chain;

use crate::endpoint::Endpoint;
use crate::pieces::Reading;
use crate::tls::Stream;
use crate::wake_flag::WakeFlag;

/// A connection that is idle, new or in use.
#[derive(Debug)]
pub(super) struct Connection {
    sender: SendRequest<Full<Reading>>,
    driver: http1::Connection<TokioIo<Stream>, Full<Reading>>,
    /// Set when `driver` has something to do.
    flag: WakeFlag,
    ended: bool,
    /// Whether the engine's host refused to take in the last request.
    was_reset: bool,
}

/// Why an endpoint has not answered.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// Nothing of the request reached the endpoint.
    #[error("{0}")]
    Unreached(String),
    /// Nothing of the request reached the endpoint, whose host refused the connection: no process listens there.
    #[error("{0}")]
    Refused(String),
    /// The request, or a part of it, reached the endpoint, which did not answer.
    #[error("{0}")]
    Unanswered(String),
    /// Nothing was sent: the endpoint only decodes, and no other is left to compute the prompt for it.
    #[error("no endpoint is available to prefill its prompt")]
    NoPrefill,
    /// The endpoint fell silent after it got the request, which may be to blame, or may only take long.
    #[error("it has sent nothing since it got this request, and answers no probes")]
    FellSilent,
    /// The endpoint was put to sleep, and would answer only when it is woken.
    #[error("it sleeps")]
    Asleep,
    /// The first byte of an answer did not come in time.
    #[error("no answer within {within:?}")]
    Late {
        /// The time that it had.
        within: Duration,
    },
}

impl Connection {
    /// Maximum number of bytes that are read of an answer at a time.
    const BUFFER_BYTES: usize = 64 << 10;
    /// Time after which a reset has arrived: longer than a round trip to an engine in the same region.
    const RESET_WITHIN: Duration = Duration::from_millis(20);

    /// Opens a connection. It is boxed because it is large and moves with each request.
    pub(super) async fn open(endpoint: &Endpoint, within: Duration) -> Result<Box<Self>, NoAnswer> {
        let stream = endpoint.connect(within).await.map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => NoAnswer::Refused(chain(&error)),
            _ => NoAnswer::Unreached(chain(&error)),
        })?;
        let handshake = http1::Builder::new().max_buf_size(Self::BUFFER_BYTES).handshake(TokioIo::new(stream));
        let (sender, driver) = handshake.await.map_err(|error| NoAnswer::Unreached(chain(&error)))?;
        Ok(Box::new(Self { sender, driver, flag: WakeFlag::default(), ended: false, was_reset: false }))
    }

    /// Sends a request, and waits for the head of its answer.
    pub(super) async fn send(&mut self, request: Request<Full<Reading>>) -> Result<Response<Incoming>, NoAnswer> {
        let mut answer = pin!(self.sender.send_request(request));
        let answer = std::future::poll_fn(|cx| self.poll_for(cx, |cx| answer.as_mut().poll(cx))).await;
        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(error)) if error.is_canceled() => {
                Err(NoAnswer::Unreached("the connection was closed before the request was sent".to_owned()))
            }
            Some(Err(error)) => {
                self.was_reset = is_reset(&error);
                Err(NoAnswer::Unanswered(chain(&error)))
            }
            None => Err(NoAnswer::Unanswered("the connection ended without an answer".to_owned())),
        }
    }

    /// Polls the connection, and `wanted` for what it brings; `None`: the connection ended without that.
    ///
    /// `wanted` needs no waker: only the connection could wake it, and that is polled here and nowhere else.
    pub(super) fn poll_for<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut wanted: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<Option<T>> {
        for _ in 0..WakeFlag::POLLS_MAX {
            self.drive();
            if let Poll::Ready(wanted) = wanted(&mut Context::from_waker(Waker::noop())) {
                return Poll::Ready(Some(wanted));
            }
            if self.ended {
                return Poll::Ready(None);
            }
            // Polling `wanted` may have set the flag, by sending a request or by taking a frame.
            if self.flag.register(cx.waker()) {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Whether the engine had closed the connection before it read the whole request that was just sent, without an
    /// answer. Its host then resets the connection, instead of only ending it.
    pub(super) async fn was_closed_before(self) -> bool {
        if self.was_reset {
            return true;
        }
        // The end of the connection may have arrived before the request was sent, and the reset comes after that.
        let stream = self.driver.into_parts().io.into_inner();
        let socket = match &stream {
            Stream::Left(socket) => socket,
            Stream::Right(tls) => tls.get_ref().0,
        };
        let has_reset = || socket.take_error().is_ok_and(|error| error.is_some());
        if has_reset() {
            return true;
        }
        sleep(Self::RESET_WITHIN).await;
        has_reset()
    }

    /// Whether another request can be sent on it: its answer is whole, and the engine has not closed it.
    pub(super) fn is_idle(&mut self) -> bool {
        self.drive();
        self.flag.unregister();
        !self.ended && self.sender.is_ready()
    }

    /// Polls the connection if its flag is set. If it ended with an error, the request or the body reports that.
    fn drive(&mut self) {
        self.ended =
            self.ended || self.flag.take() && Pin::new(&mut self.driver).poll(&mut self.flag.context()).is_ready();
    }
}

/// Whether an error comes from a connection that the other host has reset.
fn is_reset(error: &hyper::Error) -> bool {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe);
        }
        cause = error.source();
    }
    false
}
