//! The clients' listener: accepts connections, enforces their limits, and shuts them down gracefully.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use http::header::CONNECTION;
use http::{HeaderValue, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;
use weft_engines::tls::{ServerTls, Stream};
use weft_engines::wake_flag::WakeFlag;
use weft_service::accept::AcceptBackoff;

use crate::client_stall::WriteStall;
use crate::config::Limits;
use crate::gateway::Gateway;
use crate::listener::Listener;
use crate::spent::Spent;
use crate::until::until;

/// A running listener, with its connections.
#[derive(Debug)]
pub(crate) struct Server {
    addr: SocketAddr,
    /// Cancelled to stop accepting connections, and requests on open ones.
    pub(crate) stop: CancellationToken,
    /// Cancelled to close all connections at once.
    pub(crate) cut: CancellationToken,
    /// Tasks that have to end before the server has ended.
    pub(crate) tasks: TaskTracker,
}

impl Server {
    /// Maximum size of a request's headers, in bytes, as in other proxies; hyper answers 431 beyond.
    const HEAD_BYTES_MAX: usize = 64 << 10;
    /// Size of a connection's buffers for reading, and for copying small writes together. They are kept for the next
    /// answer.
    const BUFFER_BYTES: usize = 64 << 10;
    /// When a router stops, clients have this long to send a request on a connection that they take to be open.
    const LATE_WITHIN: Duration = Duration::from_secs(1);

    /// A server for this listener, which accepts nothing yet.
    pub(crate) fn at(listener: &TcpListener) -> io::Result<Self> {
        Ok(Self {
            addr: listener.local_addr()?,
            stop: CancellationToken::new(),
            cut: CancellationToken::new(),
            tasks: TaskTracker::new(),
        })
    }

    /// Starts to accept clients. With `tls`, they have to use TLS.
    pub(crate) fn start(
        listener: Listener,
        tls: Option<Arc<ServerTls>>,
        gateway: Arc<Gateway>,
        limits: &Limits,
    ) -> io::Result<Self> {
        let server = Self::at(&listener.socket)?;
        let accepting = Accepting {
            slots: Arc::new(Semaphore::new(limits.connections)),
            stop: server.stop.clone(),
            cut: server.cut.clone(),
            tasks: server.tasks.clone(),
            limits: limits.clone(),
            tls,
            gateway,
        };
        server.tasks.spawn(accepting.run(listener));
        Ok(server)
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops taking requests, and waits for those in flight for at most `within`. Returns whether all have ended.
    pub(crate) async fn drain(&self, within: Duration) -> bool {
        self.stop.cancel();
        self.tasks.close();
        timeout(within, self.tasks.wait()).await.is_ok()
    }

    /// Closes all connections that are left.
    pub(crate) async fn cut_off(&self) {
        self.cut.cancel();
        self.tasks.wait().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
        self.cut.cancel();
    }
}

struct Accepting {
    slots: Arc<Semaphore>,
    stop: CancellationToken,
    cut: CancellationToken,
    tasks: TaskTracker,
    limits: Limits,
    tls: Option<Arc<ServerTls>>,
    gateway: Arc<Gateway>,
}

impl Accepting {
    async fn run(self, Listener { socket: listener, is_shared }: Listener) {
        if is_shared && self.stop.run_until_cancelled(settled(&self.gateway)).await.is_none() {
            return;
        }
        // Clients that connect meanwhile wait in the backlog.
        if self.stop.run_until_cancelled(loaded(&self.gateway)).await.is_none() {
            return;
        }
        self.gateway.settling.store(false, Ordering::Relaxed);
        let backoff = AcceptBackoff::new("clients");
        loop {
            let next = async {
                let slot = Arc::clone(&self.slots).acquire_owned().await;
                (slot, listener.accept().await)
            };
            let Some((slot, accepted)) = self.stop.run_until_cancelled(next).await else { return };
            match accepted {
                Ok((socket, _)) => _ = self.tasks.spawn(self.connection(socket, slot)),
                Err(error) => backoff.pause(&error).await,
            }
        }
    }

    /// Serves a client until its connection ends, and keeps `slot` until then.
    fn connection<S>(&self, socket: TcpStream, slot: S) -> impl Future<Output = ()> + use<S> {
        // Otherwise, the last bytes of an event may wait for an acknowledgement.
        if let Err(error) = socket.set_nodelay(true) {
            debug!("TCP_NODELAY: {error}");
        }
        let gateway = Arc::clone(&self.gateway);
        let known = Arc::<AtomicBool>::default();
        let lending = Spent::new();
        let is_known = Arc::clone(&known);
        let spent = Arc::clone(&lending);
        let service = service_fn(move |request: Request<Incoming>| {
            let gateway = Arc::clone(&gateway);
            let lending = Arc::clone(&lending);
            if !known.load(Ordering::Relaxed) && gateway.callers.identify(request.headers()).is_ok() {
                known.store(true, Ordering::Relaxed);
            }
            let (mut head, body) = request.into_parts();
            // Boxed: as a part of the connection, it would take its full size for as long as an answer is streamed.
            // Allocated first, so that it is built in place: copying it would write kilobytes that are not in use yet.
            Box::into_pin(Box::write(Box::new_uninit(), async move {
                let mut response = gateway.serve(&mut head, body).await;
                if gateway.draining.load(Ordering::Relaxed) {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response.map(|body| lending.lend(body)))
            }))
        });
        // Each open request holds it, too.
        let idle_holders = Arc::strong_count(&spent);
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(self.limits.head_within)
            .max_header_size(Server::HEAD_BYTES_MAX)
            .max_buf_size(Server::BUFFER_BYTES)
            // An event is short and has three parts: copying them costs less than a vectored write.
            .writev(false);
        // Clients' pools keep spare connections. Where anybody is served, nothing is gained by closing these early.
        let serves_anybody = self.gateway.callers.serves_anybody();
        let within = if serves_anybody { self.limits.head_within } else { self.limits.first_request_within() };
        let first_request_deadline = Instant::now() + within;
        let tls = self.tls.clone();
        let stall = self.limits.client_stall;
        let stop = self.stop.clone();
        let cut = self.cut.clone();
        async move {
            let _slot = slot;
            let mut stranger_timeout = pin!(async {
                tokio::select! {
                    () = sleep_until(first_request_deadline) => {}
                    () = stop.cancelled() => { _ = cut.run_until_cancelled(sleep(Server::LATE_WITHIN)).await; }
                }
            });
            let stream = match tls {
                None => Stream::Left(socket),
                // Boxed, since it takes more room than all the rest of the connection.
                Some(tls) => tokio::select! {
                    accepted = Box::pin(tls.accept(socket)) => match accepted {
                        Ok(stream) => stream,
                        Err(error) => return debug!("the TLS handshake with a client failed: {error}"),
                    },
                    () = &mut stranger_timeout => return,
                },
            };
            let mut connection = pin!(http.serve_connection(WriteStall::new(TokioIo::new(stream), stall), service));
            let mut stopped = pin!(stop.cancelled());
            // A connection wakes itself when its request takes the body. With the flag, it is polled again at once.
            // Otherwise, the runtime would queue the task again, and wake another thread to help.
            let woken = WakeFlag::default();
            // All connections wait for the same token. Without the flag, they would contend for its lock with each
            // event that they pass on.
            let ending = WakeFlag::default();
            let mut go_on = |cx: &mut Context<'_>| {
                let polled = connection.as_mut().poll(cx);
                // This is where requests end: hyper has written the last of their answers.
                spent.clear();
                polled
            };
            let served = poll_fn(|cx| match woken.poll(cx, &mut go_on) {
                Poll::Ready(ended) => Poll::Ready(Some(ended)),
                Poll::Pending if !is_known.load(Ordering::Relaxed) => {
                    stranger_timeout.as_mut().poll(cx).map(|()| Some(Ok(())))
                }
                Poll::Pending => ending.poll(cx, |cx| stopped.as_mut().poll(cx)).map(|()| None),
            });
            let mut ended = served.await;
            // A request that crosses the end of its connection is lost. So that stays open until a response has said
            // `Connection: close`, or until its client has been silent for a while.
            let mut was_idle = false;
            while ended.is_none() && !was_idle && !cut.is_cancelled() {
                was_idle = Arc::strong_count(&spent) == idle_holders;
                let late = timeout(Server::LATE_WITHIN, poll_fn(&mut go_on));
                ended = cut.run_until_cancelled(late).await.and_then(Result::ok);
            }
            let ended = match ended {
                Some(ended) => Some(ended),
                None => {
                    connection.as_mut().graceful_shutdown();
                    let ended = cut.run_until_cancelled(connection.as_mut()).await;
                    // If it is polled once more, a stream tells its client that it is cut off.
                    ended.or_else(|| connection.now_or_never())
                }
            };
            if let Some(Err(error)) = ended {
                debug!("a connection ended early: {error}");
            }
        }
    }
}

/// Waits for tokenizers, but not for large ones: until they are loaded, requests are routed without.
async fn loaded(gateway: &Gateway) {
    /// As much as a cache hit is worth of a request's time, and enough for most tokenizers.
    const WITHIN: Duration = Duration::from_secs(1);
    let mut has_tokenizers = gateway.has_tokenizers.subscribe();
    _ = timeout(WITHIN, has_tokenizers.wait_for(|has| *has)).await;
}

/// Waits until this router can serve requests as well as one that may serve the same port already. The wait is limited,
/// as there may be no other router: then clients have to be told what is missing.
pub(crate) async fn settled(gateway: &Gateway) {
    /// Metadata and name servers that are up have answered by then.
    const STARTED_WITHIN: Duration = Duration::from_secs(20);
    /// Engines that are healthy have listed their models by then.
    const ENGINES_WITHIN: Duration = Duration::from_secs(5);
    until(STARTED_WITHIN, || gateway.started().is_ok()).await;
    until(ENGINES_WITHIN, || gateway.ready().is_ok() && gateway.models.load().pending() == 0).await;
}
