//! An endpoint: an engine as the router sees it, with its address, its connections and its health.

mod answers;
mod fetch_speed;
mod health;
mod kept;
mod limits;
mod prefill_role;
mod program;
mod reply;
mod silence;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Uri};
use parking_lot::Mutex;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl, set_tcp_user_timeout};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::Notify;
use tokio::time::timeout;
use weft_service::log_limit::OnceAMinute;
use weft_types::{EndpointId, IndexKey};

pub use self::answers::Answers;
pub use self::fetch_speed::FetchSpeed;
use self::health::Health;
pub use self::health::{Change, Cutoff, Eligibility, Probe, Sleep, State};
pub use self::kept::KeptShare;
pub use self::limits::Limits;
pub use self::prefill_role::PrefillRole;
pub use self::program::{Program, SglangInfo};
pub use self::reply::Reply;
use crate::tls::{Stream, Trust};
use crate::upstream::{EngineKey, Idle};

/// Name of the header that says which endpoint answered.
pub const ENDPOINT_HEADER: HeaderName = HeaderName::from_static("x-weft-endpoint");

/// Name of the header that selects one of the data-parallel ranks behind one URL (docs/adr/0028).
pub const DATA_RANK_HEADER: HeaderName = HeaderName::from_static("x-data-parallel-rank");
/// Name of the header with a request's priority for vLLM, which then ignores the `priority` in the client's body.
pub const TURN_HEADER: HeaderName = HeaderName::from_static("x-vllm-priority");
/// Mark at the end of the URL of a data-parallel rank, before its number: `#dp0`.
const DATA_RANK: &str = "dp";

/// An engine replica. If another one takes its place, that is a new endpoint.
#[derive(Debug)]
pub struct Endpoint {
    /// Name, which is unique among the router's endpoints.
    pub id: EndpointId,
    /// Base URL of its API, as its source names it.
    pub url: String,
    /// The endpoint's name, as the value of [`ENDPOINT_HEADER`].
    pub label: HeaderValue,
    /// `Host` header of requests to the endpoint.
    pub host: HeaderValue,
    /// Idle connections to the endpoint, for reuse.
    pub(crate) idle: Idle,
    authority: Authority,
    /// Address to connect to; `None`: the name in the URL is looked up for each connection.
    at: Option<SocketAddr>,
    /// Certificates to trust; `None`: the endpoint does not speak TLS.
    trust: Option<Arc<Trust>>,
    /// API key for this endpoint only, in place of the common one.
    pub key: ArcSwapOption<EngineKey>,
    /// Path of the base URL, without a trailing slash.
    base: String,
    /// Number of the data-parallel rank, if there are several behind the URL.
    pub data_rank: Option<HeaderValue>,
    /// Its role in disaggregated prefill.
    pub prefill_role: PrefillRole,
    /// Whether it is in metadata's roster, where its node registered it.
    pub is_registered: bool,
    health: Mutex<Health>,
    /// Whether a task is probing the endpoint.
    pub is_probed: AtomicBool,
    /// Set while an operator wants the endpoint to get no requests. Shared by all endpoints that have had its name.
    paused: Arc<AtomicBool>,
    /// Whether the engine reports its cache, which most do not. Set once a block in its device memory was found in the
    /// index.
    reported: AtomicBool,
    /// If the engine does not report its cache: the last full block of the last prompt that it was sent.
    sent_last: Mutex<Option<IndexKey>>,
    /// If the engine does not report its cache: the share of earlier prompts that is still there.
    kept: KeptShare,
    /// The endpoint's number in the history.
    number: AtomicU16,
    /// What [`Endpoint::program`] returns.
    program: Mutex<Option<Program>>,
    /// What [`Endpoint::has_listed`] returns.
    has_listed: AtomicBool,
    /// What it has room for.
    pub limits: Limits,
    /// How fast its node fetches from others.
    pub fetch_speed: FetchSpeed,
    /// Notified at each probe that the endpoint leaves unanswered while it hangs, and while it sleeps.
    silent: Notify,
    /// How many answers it gave, by status.
    pub answers: Answers,
    /// Limits how often its errors are logged.
    pub errors: OnceAMinute,
    /// Limits how often it is logged that it is full.
    refusals: OnceAMinute,
}

/// An endpoint's URL that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("endpoint {id} has the URL '{url}': expected {expected}")]
pub struct UrlError {
    id: EndpointId,
    url: String,
    expected: &'static str,
}

impl Endpoint {
    /// `TCP_USER_TIMEOUT`, in milliseconds: longest time for which the engine's host may leave a request
    /// unacknowledged, or its process leave it unread, before the request goes to another endpoint. Needed where large
    /// packets are lost: probes are small, and pass. The time is long enough for a kernel that tries smaller packets
    /// (`tcp_mtu_probing`), and for a busy engine, which reads nothing for up to 20 s.
    const UNTAKEN_MS_MAX: u32 = 30_000;
    /// Interval at which the kernel checks a connection on which nothing comes, so that it ends if the engine's host was
    /// restarted meanwhile. This also keeps it open in firewalls, which forget idle connections after minutes.
    const CHECK_EVERY: Duration = Duration::from_secs(15);
    /// Longest wait for the TLS handshake, which a busy engine answers as late as anything else. Probes find one that
    /// hangs before that.
    const HANDSHAKE_WITHIN: Duration = Duration::from_secs(60);

    /// `trust`: the certificates to trust; without them, an `https://` URL is refused.
    pub fn new(id: EndpointId, url: &str, trust: Option<&Arc<Trust>>) -> Result<Self, UrlError> {
        // Logs must not show a password.
        let shown = url.rsplit_once('@').map_or_else(|| url.to_owned(), |(_, rest)| format!("…@{rest}"));
        let expected = |expected| UrlError { id: id.clone(), url: shown.clone(), expected };
        let authority = url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next().unwrap_or_default();
        if authority.contains('@') {
            // Engines would not get it either.
            return Err(expected(
                "a URL without user and password: write the engine's API key into a file, and set `key_file`",
            ));
        }
        let error = || expected("http://host:port or https://host:port, with a path or without");
        let behind =
            || expected("nothing after it, or one of #dp0, #dp1 and so on, #prefill, #prefill=PORT and #decode");
        let (base, prefill_role, data_rank) = split(url).ok_or_else(behind)?;
        let uri: Uri = base.parse().map_err(|_| error())?;
        let trust = match uri.scheme() {
            Some(scheme) if *scheme == Scheme::HTTP => None,
            Some(scheme) if *scheme == Scheme::HTTPS => {
                Some(Arc::clone(trust.ok_or_else(|| expected("engine_tls.ca, to verify the engines' certificates"))?))
            }
            _ => return Err(error()),
        };
        let authority = uri.authority().filter(|it| !it.host().is_empty()).cloned().ok_or_else(error)?;
        let says_port = authority.as_str().len() > authority.host().len();
        if says_port && authority.port_u16().is_none() {
            return Err(error());
        }
        Ok(Self {
            at: None,
            trust,
            key: ArcSwapOption::empty(),
            label: HeaderValue::from_str(&id.to_string()).map_err(|_| error())?,
            base: trimmed(uri.path()).to_owned(),
            data_rank,
            prefill_role,
            is_registered: false,
            url: url.to_owned(),
            host: HeaderValue::from_str(authority.as_str()).map_err(|_| error())?,
            idle: Idle::default(),
            authority,
            health: Mutex::default(),
            is_probed: AtomicBool::new(false),
            paused: Arc::default(),
            reported: AtomicBool::new(false),
            sent_last: Mutex::default(),
            kept: KeptShare::default(),
            number: AtomicU16::new(new_number()),
            program: Mutex::default(),
            has_listed: AtomicBool::new(false),
            limits: Limits::default(),
            fetch_speed: FetchSpeed::default(),
            silent: Notify::new(),
            answers: Answers::default(),
            errors: OnceAMinute::default(),
            refusals: OnceAMinute::default(),
            id,
        })
    }

    /// An endpoint of metadata's roster, where its node registered it. With `trust`, its URL has to be `https://`:
    /// otherwise, anyone with a node's certificate could direct requests to any server.
    pub fn of_roster(id: EndpointId, url: &str, trust: Option<&Arc<Trust>>) -> Result<Self, UrlError> {
        let endpoint = Self::new(id, url, trust)?;
        if trust.is_some() && endpoint.trust.is_none() {
            let expected = "https://host:port, since nodes register it and `engine_tls` is set";
            return Err(UrlError { id: endpoint.id, url: endpoint.url, expected });
        }
        Ok(Self { is_registered: true, ..endpoint })
    }

    /// Sets the IP address, if it is known without looking up the name in the URL, and the flag by which operators
    /// pause the endpoint, which outlives it.
    pub(crate) fn known_as(self, at: Option<SocketAddr>, paused: Arc<AtomicBool>) -> Self {
        Self { at, paused, ..self }
    }

    /// URI of a request to the endpoint for this path.
    pub fn uri(&self, path: &PathAndQuery) -> Result<Uri, http::Error> {
        match self.base.as_str() {
            "" => Ok(path.clone().into()),
            base => Ok(Uri::builder().path_and_query(format!("{base}{path}")).build()?),
        }
    }

    /// Path of a URL at this endpoint, as clients know it; `None`: the URL leads elsewhere.
    pub fn path_of(&self, url: &HeaderValue) -> Option<HeaderValue> {
        let url = url.to_str().ok()?;
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
        let path = rest.strip_prefix(self.host.to_str().ok()?)?;
        let path = path.strip_prefix(&self.base).filter(|path| path.starts_with('/'))?;
        HeaderValue::from_str(path).ok()
    }

    /// Opens a connection, with TLS if the URL says so. `within`: timeout for the engine's host, which accepts
    /// connections even if the engine is busy.
    pub async fn connect(&self, within: Duration) -> io::Result<Stream> {
        let (host, port) = self.address();
        let connecting = async {
            match self.at {
                Some(addr) => TcpStream::connect(addr).await,
                // Looked up for each connection, since engines may move.
                None => TcpStream::connect((host, port)).await,
            }
        };
        let socket = in_time(within, "connection", connecting).await?;
        // Without `TCP_NODELAY`, the end of a body may wait for an acknowledgement.
        socket.set_nodelay(true)?;
        set_tcp_user_timeout(&socket, Self::UNTAKEN_MS_MAX)?;
        set_socket_keepalive(&socket, true)?;
        set_tcp_keepidle(&socket, Self::CHECK_EVERY)?;
        set_tcp_keepintvl(&socket, Self::CHECK_EVERY)?;
        match &self.trust {
            None => Ok(Stream::Left(socket)),
            Some(trust) => in_time(Self::HANDSHAKE_WITHIN, "TLS handshake", trust.connect(host, socket)).await,
        }
    }

    /// The endpoint's host name or IP address, and its port.
    pub fn address(&self) -> (&str, u16) {
        // IPv6 addresses are in brackets only in URLs.
        let host = self.authority.host().trim_start_matches('[').trim_end_matches(']');
        (host, self.authority.port_u16().unwrap_or(if self.trust.is_some() { 443 } else { 80 }))
    }

    /// Looks up the name in the URL. `None`: there is no name to look up, or the URL has a path, and the same address
    /// may have other engines at other paths.
    pub async fn look_up(&self) -> Option<SocketAddr> {
        if self.at.is_some() || !self.base.is_empty() {
            return None;
        }
        // The smallest of several: the same one each time, and an IPv4 address if there is any.
        lookup_host(self.address()).await.ok()?.min()
    }

    /// The endpoint's host, as in a URL, for other engines to connect to. This is the IP address if it is known, since
    /// a name may stand for several engines.
    pub fn host_for_engines(&self) -> String {
        match self.at {
            Some(SocketAddr::V6(at)) => format!("[{}]", at.ip()),
            Some(SocketAddr::V4(at)) => at.ip().to_string(),
            None => self.authority.host().to_owned(),
        }
    }

    /// The endpoint's IP address and port, if they are known and its URL has no path.
    pub fn socket(&self) -> Option<SocketAddr> {
        self.at.filter(|_| self.base.is_empty())
    }

    /// The endpoint's IP address and port, if they are known, and its URL. Unlike its name, these are the same at every
    /// router.
    pub fn location(&self) -> (Option<SocketAddr>, String) {
        (self.at, self.url.clone())
    }

    /// The endpoint's number in the history.
    pub fn number(&self) -> Number {
        self.number.load(Ordering::Relaxed)
    }

    /// Which program the engine is; `None`: it has not reported that since it was last out.
    pub fn program(&self) -> Option<Program> {
        *self.program.lock()
    }

    /// Whether the engine has ever listed its models to the router, and so needs no API key that only clients have.
    pub fn has_listed(&self) -> bool {
        self.has_listed.load(Ordering::Relaxed)
    }

    /// Records which program the engine is. What an SGLang said before stays valid if it is too busy to repeat it.
    pub(crate) fn set_program(&self, program: Program) {
        self.has_listed.store(true, Ordering::Relaxed);
        let mut known = self.program.lock();
        if !matches!((*known, program), (Some(Program::Sglang(_)), Program::Sglang(None))) {
            *known = Some(program);
        }
    }

    /// Number of the data-parallel rank, if there are several behind the URL.
    pub fn data_rank(&self) -> Option<&str> {
        self.data_rank.as_ref()?.to_str().ok()
    }

    /// Whether an operator has paused it.
    pub fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    /// Whether the engine reports its cache.
    pub fn is_reported(&self) -> bool {
        self.reported.load(Ordering::Relaxed)
    }

    /// Records that the engine reports its cache, since a block in its device memory was found in the index.
    pub fn note_reported(&self) {
        // Written only once, since every request reads it.
        if !self.is_reported() {
            self.reported.store(true, Ordering::Relaxed);
        }
    }

    /// Records the last block of a prompt that is sent to the endpoint. Returns that of the previous prompt.
    pub fn sent(&self, last: IndexKey) -> Option<IndexKey> {
        self.sent_last.lock().replace(last)
    }

    /// Estimates how many of `sent` tokens, which the endpoint was sent before, are still in its cache.
    pub fn keeps(&self, sent: u32) -> u32 {
        self.kept.of(sent, rand::random)
    }

    /// Learns from an answer: of `sent` tokens that it was sent before, it had `tokens` in its cache.
    pub fn found(&self, tokens: u32, sent: u32) {
        self.kept.found(tokens, sent);
    }
}

/// Waits for a step of connecting, which fails if it takes too long.
async fn in_time<T>(within: Duration, step: &str, connecting: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, format!("no {step} within {within:?}")));
    timeout(within, connecting).await.unwrap_or_else(late)
}

/// Identifies an endpoint, for as long as it is assumed to hold what it was sent; never zero.
pub type Number = u16;

/// A number that none of the last 65,534 endpoints of this process had.
fn new_number() -> Number {
    static LAST: AtomicU16 = AtomicU16::new(0);
    match LAST.fetch_add(1, Ordering::Relaxed).wrapping_add(1) {
        0 => new_number(),
        number => number,
    }
}

/// IP address and port in a URL, if it has them and no path.
pub fn place(url: &str) -> Option<SocketAddr> {
    let uri: Uri = split(url)?.0.parse().ok()?;
    uri.authority()?.as_str().parse().ok().filter(|_| trimmed(uri.path()).is_empty())
}

/// A base URL or its path, without the trailing `/v1` that OpenAI's clients need in it.
pub(crate) fn trimmed(base: &str) -> &str {
    let base = base.trim_end_matches('/');
    base.strip_suffix("/v1").unwrap_or(base).trim_end_matches('/')
}

/// Splits a URL into the part before its marks, and what these stand for; `None`: one of them is not valid. If several
/// name a role, the last one counts.
fn split(url: &str) -> Option<(&str, PrefillRole, Option<HeaderValue>)> {
    let mut parts = url.split('#');
    let base = parts.next()?;
    let mut prefill_role = PrefillRole::default();
    let mut data_rank = None;
    for mark in parts {
        match PrefillRole::of_mark(mark) {
            Some(role) => prefill_role = role,
            None => data_rank = Some(mark.strip_prefix(DATA_RANK)?.parse::<u16>().ok()?.into()),
        }
    }
    Some((base, prefill_role, data_rank))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(url: &str) -> Result<Endpoint, UrlError> {
        Endpoint::new("e1".parse().unwrap(), url, None)
    }

    #[test]
    fn paths_go_below_the_base_url() {
        let path = PathAndQuery::from_static("/v1/models?a=b");
        let uri = |url| endpoint(url).unwrap().uri(&path).unwrap().to_string();
        assert_eq!(uri("http://10.0.0.7:8000"), "/v1/models?a=b");
        assert_eq!(uri("http://engine/base/"), "/base/v1/models?a=b");
        assert_eq!(uri("http://engine/base/v1/"), "/base/v1/models?a=b");
        assert_eq!(uri("http://engine/v1"), "/v1/models?a=b");
        for (url, address) in [
            ("http://10.0.0.7:8000", ("10.0.0.7", 8000)),
            ("http://engine/base/", ("engine", 80)),
            ("http://[::1]:8000", ("::1", 8000)),
        ] {
            assert_eq!(endpoint(url).unwrap().address(), address);
        }
        for (bad, expected) in [
            ("https://engine", "expected engine_tls.ca"),
            ("ftp://engine", "expected http://host:port"),
            ("http://engine#1", "expected nothing after it, or one of #dp0"),
            ("http://engine#dp", "expected nothing after it, or one of #dp0"),
            ("engine:8000", "expected http://host:port"),
            ("http://engine:99999", "expected http://host:port"),
            ("http://user:secret@engine", "'…@engine': expected a URL without user and password"),
            ("http://", "expected http://host:port"),
            ("http://:8000", "expected http://host:port"),
            ("", "expected http://host:port"),
        ] {
            let error = endpoint(bad).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn engines_behind_one_url_are_told_apart_by_number() {
        let second = endpoint("http://10.0.0.7:8000/#dp1").unwrap();
        assert_eq!(second.data_rank, Some(HeaderValue::from_static("1")));
        assert_eq!(second.address(), ("10.0.0.7", 8000));
        assert_eq!(second.uri(&PathAndQuery::from_static("/health")).unwrap(), "/health");
        assert_eq!(endpoint("http://10.0.0.7:8000").unwrap().data_rank, None);
        let prefills = endpoint("http://10.0.0.7:8000#prefill#dp1").unwrap();
        assert_eq!((prefills.prefill_role, prefills.data_rank), (PrefillRole::ForOthers, second.data_rank));
        assert_eq!(second.prefill_role, PrefillRole::ForItself);
        let pair = ["http://e#prefill=8998", "http://e#decode"].map(|url| endpoint(url).unwrap().prefill_role);
        assert_eq!(pair, [PrefillRole::ForDecoders { bootstrap_port: 8998 }, PrefillRole::Decodes]);
    }

    /// The kernel does the rest: a request on a connection that it closes is retried, as after any broken connection.
    #[tokio::test]
    async fn a_connection_has_a_tcp_user_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let engine = endpoint(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let Stream::Left(socket) = engine.connect(Duration::MAX).await.unwrap() else { panic!("it has no TLS") };
        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&socket).unwrap(), Endpoint::UNTAKEN_MS_MAX);
    }

    #[test]
    fn redirects_lose_the_engines_own_address() {
        let engine = endpoint("http://10.0.0.7:8000/base").unwrap();
        let path = |url: &'static str| engine.path_of(&HeaderValue::from_static(url));
        assert_eq!(path("http://10.0.0.7:8000/base/v1/completions").unwrap(), "/v1/completions");
        assert_eq!(
            (path("http://10.0.0.7:80001/base/v1"), path("https://elsewhere/base/v1"), path("/v1")),
            (None, None, None)
        );
    }
}
