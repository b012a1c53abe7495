//! An engine for tests, which control each of its answers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use crate::cluster::soon;

type EngineResponse = Response<UnsyncBoxBody<Bytes, std::io::Error>>;

/// Pages that an engine answers by itself, by path; `None`: with 404.
type Pages = Arc<Mutex<BTreeMap<&'static str, Option<String>>>>;

/// Tokens that fit into its memory, as it says in its metrics.
pub(crate) const MEMORY_TOKENS: u64 = 1_000_000;

/// Requests that run by its gauges, which always show one that waits.
pub(crate) const RUNNING: u32 = 1_000;

/// An engine on its own port. Dropping it closes the port and all connections.
pub(crate) struct Engine {
    pub(crate) addr: SocketAddr,
    pub(crate) healthy: Arc<AtomicBool>,
    /// If set, the next request for metrics gets 503.
    pub(crate) overloaded: Arc<AtomicBool>,
    /// Once cancelled, probes are left unanswered.
    frozen: CancellationToken,
    pages: Pages,
    asked: mpsc::Receiver<Asked>,
    asked_for_models: mpsc::Receiver<Asked>,
    stop: CancellationToken,
}

/// A request that has arrived at an engine and waits for its answer.
pub(crate) struct Asked {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    reply: oneshot::Sender<EngineResponse>,
    /// Resolves when the request's connection is closed, or its answer is complete.
    gone: Gone,
}

/// A streamed answer. Send chunks, then drop it to end the answer, or call [`Streaming::die`].
pub(crate) struct Streaming {
    chunks: mpsc::Sender<Result<Bytes, std::io::Error>>,
    pub(crate) gone: Gone,
}

/// Resolves when the client has gone.
pub(crate) struct Gone(oneshot::Receiver<()>);

impl Engine {
    pub(crate) async fn start() -> Self {
        Self::start_at(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub(crate) fn start_at(listener: TcpListener) -> Self {
        Self::start_with(listener, None)
    }

    /// Starts an engine that speaks TLS.
    pub(crate) async fn start_tls(tls: ServerConfig) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::start_with(listener, Some(TlsAcceptor::from(Arc::new(tls))))
    }

    fn start_with(listener: TcpListener, tls: Option<TlsAcceptor>) -> Self {
        let addr = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let healthy = Arc::new(AtomicBool::new(true));
        let overloaded = Arc::new(AtomicBool::new(false));
        let frozen = CancellationToken::new();
        let pages = Arc::new(Mutex::new(BTreeMap::from([("/server_info", None), ("/is_sleeping", None)])));
        let (to_test, asked) = mpsc::channel(64);
        let (for_models, asked_for_models) = mpsc::channel(64);
        tokio::spawn(stop.clone().run_until_cancelled_owned(serve(
            listener,
            tls,
            [to_test, for_models],
            [&healthy, &overloaded].map(Arc::clone),
            Arc::clone(&pages),
            frozen.clone(),
            stop.clone(),
        )));
        Self { addr, healthy, overloaded, frozen, pages, asked, asked_for_models, stop }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Answers all further requests for a path with this text.
    pub(crate) fn show(&self, path: &'static str, text: &str) {
        self.pages.lock().insert(path, Some(text.to_owned()));
    }

    /// The next request, except for those to `/v1/models`.
    #[track_caller]
    pub(crate) fn asked(&mut self) -> impl Future<Output = Asked> {
        let asked = soon(self.asked.recv());
        async move { asked.await.unwrap() }
    }

    /// The next request to `/v1/models`. Routers may send these at any time.
    #[track_caller]
    pub(crate) fn asked_for_models(&mut self) -> impl Future<Output = Asked> {
        let asked = soon(self.asked_for_models.recv());
        async move { asked.await.unwrap() }
    }

    /// Answers all requests to `/v1/models` with this list. Never returns.
    pub(crate) async fn lists(&mut self, models: &str) {
        loop {
            self.asked_for_models().await.answer_json(models);
        }
    }

    /// Leaves all further probes unanswered, like a process that is stopped or hangs.
    pub(crate) fn freeze(&self) {
        self.frozen.cancel();
    }

    /// Whether all requests that have arrived were received by the test.
    pub(crate) fn is_idle(&mut self) -> bool {
        self.asked.try_recv().is_err()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Asked {
    /// Sends a complete answer.
    pub(crate) fn answer(self, status: StatusCode, content_type: &str, body: &str) {
        let length = body.len();
        let body = Full::new(Bytes::from(body.to_owned())).map_err(|never: Infallible| match never {});
        let response = Response::builder().status(status).header("content-type", content_type);
        let response = response.header("content-length", length);
        let _ = self.reply.send(response.body(UnsyncBoxBody::new(body)).unwrap());
    }

    pub(crate) fn answer_json(self, body: &str) {
        self.answer(StatusCode::OK, "application/json", body);
    }

    /// Sends the head of an answer now, and its chunks as the test provides them.
    pub(crate) fn stream(self, content_type: &str) -> Streaming {
        let (chunks, receiver) = mpsc::channel::<Result<Bytes, std::io::Error>>(1);
        let frames = stream::unfold(receiver, async |mut receiver| {
            let chunk = receiver.recv().await?;
            Some((chunk.map(Frame::data), receiver))
        });
        let response = Response::builder().header("content-type", content_type);
        let _ = self.reply.send(response.body(UnsyncBoxBody::new(StreamBody::new(Box::pin(frames)))).unwrap());
        Streaming { chunks, gone: self.gone }
    }

    /// Closes the connection without an answer.
    pub(crate) fn hang_up(self) {}

    pub(crate) async fn gone(self) {
        soon(self.gone.0).await.unwrap_err();
    }
}

impl Streaming {
    pub(crate) async fn send(&self, chunk: &str) {
        soon(self.chunks.send(Ok(Bytes::from(chunk.to_owned())))).await.unwrap();
    }

    /// Sends chunks until the connection is closed.
    pub(crate) async fn flood(&self, chunk: &Bytes) {
        while soon(self.chunks.send(Ok(chunk.clone()))).await.is_ok() {}
    }

    /// Breaks the connection in the middle of the answer.
    pub(crate) async fn die(self) {
        let _ = soon(self.chunks.send(Err(std::io::Error::other("killed")))).await;
    }

    pub(crate) async fn gone(self) {
        soon(self.gone.0).await.unwrap_err();
    }
}

async fn serve(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    to_test: [mpsc::Sender<Asked>; 2],
    flags: [Arc<AtomicBool>; 2],
    pages: Pages,
    frozen: CancellationToken,
    stop: CancellationToken,
) {
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        let to_test = to_test.clone();
        let flags = flags.clone();
        let pages = Arc::clone(&pages);
        let frozen = frozen.clone();
        let service = service_fn(move |request| {
            answer(request, to_test.clone(), flags.clone(), Arc::clone(&pages), frozen.clone())
        });
        let tls = tls.clone();
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            let stream = match tls {
                None => Either::Left(socket),
                // If the handshake fails, the client is notified.
                Some(tls) => Either::Right(tls.accept(socket).await.ok()?),
            };
            http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok()
        }));
    }
}

async fn answer(
    request: Request<Incoming>,
    [to_test, for_models]: [mpsc::Sender<Asked>; 2],
    [healthy, overloaded]: [Arc<AtomicBool>; 2],
    pages: Pages,
    frozen: CancellationToken,
) -> Result<EngineResponse, std::io::Error> {
    let page = pages.lock().get(request.uri().path()).cloned();
    if let Some(page) = page {
        let status = if page.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let body = Full::from(page.unwrap_or_default()).map_err(|never: Infallible| match never {});
        return Ok(Response::builder().status(status).body(UnsyncBoxBody::new(body)).unwrap());
    }
    if request.uri().path() == "/health" {
        if frozen.is_cancelled() {
            std::future::pending::<()>().await;
        }
        let status = if healthy.load(Ordering::SeqCst) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let body = Full::default().map_err(|never: Infallible| match never {});
        return Ok(Response::builder().status(status).body(UnsyncBoxBody::new(body)).unwrap());
    }
    if request.uri().path() == "/metrics" {
        if overloaded.swap(false, Ordering::SeqCst) {
            let body = Full::default().map_err(|never: Infallible| match never {});
            return Ok(Response::builder().status(503).body(UnsyncBoxBody::new(body)).unwrap());
        }
        let metrics = format!(
            "vllm:cache_config_info{{engine=\"0\",kv_cache_size_tokens=\"{MEMORY_TOKENS}\"}} 1.0\n\
             vllm:num_requests_running {RUNNING}.0\nvllm:num_requests_waiting 1.0\nvllm:kv_cache_usage_perc 0.1\n"
        );
        return Ok(Response::new(UnsyncBoxBody::new(Full::from(metrics).map_err(|never: Infallible| match never {}))));
    }
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(std::io::Error::other)?.to_bytes();
    let (reply, replied) = oneshot::channel();
    // Lives as long as the request: first in this future, then in the body of the answer.
    let (alive, gone) = oneshot::channel::<()>();
    let asked = Asked { method: head.method, uri: head.uri, headers: head.headers, body, reply, gone: Gone(gone) };
    let to_test = if asked.uri.path() == "/v1/models" { for_models } else { to_test };
    to_test.send(asked).await.map_err(std::io::Error::other)?;
    let mut answer: EngineResponse = replied.await.map_err(std::io::Error::other)?;
    // vLLM does the same, unless it is configured with allowed origins.
    answer.headers_mut().insert("access-control-allow-origin", HeaderValue::from_static("*"));
    Ok(answer.map(|body| {
        UnsyncBoxBody::new(body.map_frame(move |frame| {
            let _ = &alive;
            frame
        }))
    }))
}
