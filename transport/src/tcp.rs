//! Block fetches over TLS and TCP. QUIC processes each datagram in our process; with TCP the kernel and the network
//! card do that. Both ends spend less processor time on it, and far less where datagrams are small (docs/adr/0027).
//!
//! ```text
//!   fetch ─► an idle connection, or a new one ─► Fetch + hashes ─► Data + bytes … Done ─► idle again
//!               └─ the peer takes no TCP: by QUIC
//! ```
//! Certificates, versions, frames and checks are the same as for a QUIC stream. A connection carries one fetch at a
//! time; a fetch that is cancelled closes its connection.

mod connection;
mod error;
mod handshake;
mod incoming;
mod kernel;
mod records;
mod serve;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::client::UnbufferedClientConnection;
use rustls_pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream};
use tracing::debug;
use weft_transport_proto::ProtocolError;
use weft_transport_proto::record::PLAINTEXT_BYTES_MAX;

use self::connection::{RECORDS_MAX, TcpConnection};
use self::error::TcpError;
use crate::dial::SERVER_NAME;
use crate::fabric::core::Core;
use crate::fetch::{self, BlockReceiver};
use crate::metrics::Direction;
use crate::trust::{Expected, HandshakeFailure, PeerRefusal, Verifier};
use crate::validity::{self, Lifetime, Proof};
use crate::{BlockSink, CallError, FetchError, FetchRequest, FetchSummary, Target, tls};

pub(crate) use self::serve::serve;

/// Longest attempt to connect. Within a datacentre it takes a few milliseconds, and QUIC is the fallback.
const DIAL_MAX: Duration = Duration::from_millis(500);
/// Maximum number of idle connections to all peers together. Each has its socket's buffers and [`READ_BYTES`].
const IDLE_MAX: usize = 64;
/// How long an idle connection is kept. The server keeps its end for longer.
const IDLE_FOR: Duration = Duration::from_secs(30);
/// How long TCP is avoided for a peer that answers only over QUIC.
const AVOIDED_FOR: Duration = Duration::from_secs(60);
/// How long TCP is avoided while it is not known yet whether the peer answers over QUIC.
const SILENT_FOR: Duration = Duration::from_secs(10);
/// Bytes read at once when fetching.
const READ_BYTES: usize = 256 << 10;

/// Idle TCP connections, and the peers for which TCP is avoided.
#[derive(Debug, Default)]
pub(crate) struct TcpPool(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Most recently used last.
    idle: VecDeque<Idle>,
    /// Whether [`maintain`] is running.
    is_maintained: bool,
    /// Peers that could not be reached over TCP.
    avoided: HashMap<SocketAddr, Avoided>,
}

/// When TCP to a peer last failed, and for how long it is not tried again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Avoided {
    since: Instant,
    span: Duration,
}

/// Guard of a TCP attempt: if the peer has not answered by the time this is dropped, TCP is avoided for it. A firewall
/// may drop our packets, or the path may drop packets larger than those of a handshake; only one fetch should lose time
/// to that, not every one.
struct TcpAttempt<'a> {
    pool: &'a TcpPool,
    addr: SocketAddr,
    answered: bool,
}

impl Drop for TcpAttempt<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.pool.avoid(self.addr, SILENT_FOR);
        }
    }
}

/// Guard of a fetch over QUIC from a peer that could not be reached over TCP. If the peer has not answered by the time
/// this is dropped, although it answered over QUIC before, the next fetch tries TCP again: QUIC may be what is blocked
/// now.
pub(crate) struct QuicFallback<'a> {
    pool: &'a TcpPool,
    addr: SocketAddr,
    pub(crate) answered: bool,
}

impl Drop for QuicFallback<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.pool.0.lock().avoided.retain(|addr, avoided| *addr != self.addr || avoided.span < AVOIDED_FOR);
        }
    }
}

/// A connection that is not in use.
struct Idle {
    to: Target,
    open: OpenConnection,
    since: Instant,
}

/// A connection whose peer is authenticated.
struct OpenConnection {
    connection: TcpConnection,
    proof: Proof,
    lifetime: Lifetime,
    /// About as many records as the peer has sent. Long before its key is worn out, the connection is not used again.
    records: u64,
}

impl TcpPool {
    /// Runs one fetch to its end. Returns `None` if the peer cannot be reached over TCP; no request was sent then.
    pub(crate) async fn fetch(
        &self,
        core: &Arc<Core>,
        to: &Target,
        request: &FetchRequest,
        sink: &mut dyn BlockSink,
    ) -> Option<Result<FetchSummary, FetchError>> {
        let mut receiver = match BlockReceiver::new(request, sink) {
            Ok(receiver) => receiver,
            Err(error) => return Some(Err(error)),
        };
        let (mut open, answered) = match self.take(core, to) {
            // TCP has worked with this peer, so silence now means that the peer is slow or gone.
            Some(open) => (open, true),
            None if self.is_avoided(to) => return None,
            None => (self.dial(core, to, request.silence_max.min(DIAL_MAX)).await?, false),
        };
        let proof = open.proof.clone();
        let lifetime = open.lifetime;
        let mut peer = TcpAttempt { pool: self, addr: to.addr, answered };
        let outcome = tokio::select! {
            outcome = run(&mut open.connection, to, request, &mut receiver, &mut peer.answered) => outcome,
            (_, refusal) = validity::until_invalid(&core.credentials, &proof, lifetime) => {
                core.refusals.refused_peer(to.addr, &refusal);
                Err(CallError::Broken { addr: to.addr, reason: format!("it {refusal}") })
            }
        };
        // A closed connection counts as an answer too.
        peer.answered |= !matches!(outcome, Err(CallError::Deadline { .. }));
        let summary = receiver.summary;
        let refused = receiver.refused.take();
        // A block has a header, and a short record at each end.
        open.records += summary.bytes / PLAINTEXT_BYTES_MAX as u64 + 4 * request.blocks.len() as u64;
        if outcome.is_ok() && open.records < RECORDS_MAX / 4 {
            self.keep(core, to, open);
        }
        Some(match (outcome, refused) {
            (Err(error), _) => Err(error.into()),
            (Ok(()), None) => Ok(summary),
            (Ok(()), Some(refusal)) => Err(core.refused(to, fetch::NAME, refusal).into()),
        })
    }

    /// Called when the peer answered over QUIC after TCP had failed: extends the time for which TCP is avoided. It
    /// still counts from the failure; if each answer restarted it, TCP would never be tried again with a busy peer.
    pub(crate) fn avoid_longer(&self, to: &Target) {
        if let Some(avoided) = self.0.lock().avoided.get_mut(&to.addr) {
            avoided.span = AVOIDED_FOR;
        }
    }

    /// Begins a fetch over QUIC because the peer could not be reached over TCP.
    pub(crate) fn quic_fallback(&self, to: &Target) -> QuicFallback<'_> {
        QuicFallback { pool: self, addr: to.addr, answered: false }
    }

    fn avoid(&self, addr: SocketAddr, span: Duration) {
        let mut state = self.0.lock();
        state.avoided.retain(|_, avoided| avoided.since.elapsed() < AVOIDED_FOR);
        state.avoided.insert(addr, Avoided { since: Instant::now(), span });
    }

    /// Forgets all state about a peer that has restarted.
    pub(crate) fn forget(&self, to: &Target) {
        let mut state = self.0.lock();
        state.avoided.remove(&to.addr);
        state.idle.retain(|idle| idle.to != *to);
    }

    fn is_avoided(&self, to: &Target) -> bool {
        self.0.lock().avoided.get(&to.addr).is_some_and(|avoided| avoided.since.elapsed() < avoided.span)
    }

    /// A new connection; `None` if it failed, which is logged.
    async fn dial(&self, core: &Arc<Core>, to: &Target, within: Duration) -> Option<OpenConnection> {
        let mut peer = TcpAttempt { pool: self, addr: to.addr, answered: false };
        let attempt = tokio::time::timeout(within, dial(core, to)).await;
        peer.answered = attempt.is_ok();
        let failure = match attempt {
            Ok(Ok(open)) => return Some(open),
            Ok(Err(failure)) => {
                // The peer may be restarting, so the next fetch may try TCP again, unless the peer answers over QUIC.
                self.avoid(to.addr, Duration::ZERO);
                failure
            }
            Err(_) => HandshakeFailure::Network(format!("no answer within {within:?}")),
        };
        core.refusals.failed(to.addr, &failure);
        None
    }

    /// The most recently used idle connection to a peer.
    fn take(&self, core: &Core, to: &Target) -> Option<OpenConnection> {
        let mut state = self.0.lock();
        state.close_unusable(core);
        let at = state.idle.iter().rposition(|idle| idle.to == *to)?;
        state.idle.remove(at).map(|idle| idle.open)
    }

    fn keep(&self, core: &Arc<Core>, to: &Target, open: OpenConnection) {
        let mut state = self.0.lock();
        if state.idle.len() == IDLE_MAX {
            state.idle.pop_front();
        }
        state.idle.push_back(Idle { to: to.clone(), open, since: Instant::now() });
        if !std::mem::replace(&mut state.is_maintained, true) {
            tokio::spawn(maintain(Arc::downgrade(&self.0), Arc::clone(core)));
        }
    }
}

impl State {
    /// Closes idle connections that have expired or may no longer be used.
    fn close_unusable(&mut self, core: &Core) {
        self.idle.retain(|idle| idle.since.elapsed() < IDLE_FOR && idle.open.is_usable(core));
    }

    /// Closes unusable connections, and returns whether any are left. If not, [`maintain`] ends.
    fn prune(&mut self, core: &Core) -> bool {
        self.close_unusable(core);
        self.is_maintained = !self.idle.is_empty();
        self.is_maintained
    }
}

/// Closes idle connections as they become unusable, even if there are no fetches. Ends when none are left.
async fn maintain(pool: Weak<Mutex<State>>, core: Arc<Core>) {
    let mut revoked = core.credentials.revoked();
    while pool.upgrade().is_some_and(|pool| pool.lock().prune(&core)) {
        tokio::select! {
            _ = tokio::time::timeout(IDLE_FOR, revoked.changed()) => {}
            () = core.closed() => return,
        }
    }
}

impl OpenConnection {
    fn is_usable(&self, core: &Core) -> bool {
        let is_revoked = self.proof.serials.iter().any(|serial| core.credentials.is_revoked(serial));
        let valid = !self.lifetime.is_stale() && !is_revoked;
        valid && !core.credentials.have_changed(&self.proof.ours) && self.connection.is_quiet()
    }
}

impl std::fmt::Debug for Idle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Idle").field("to", &self.to).field("since", &self.since).finish_non_exhaustive()
    }
}

/// Sends the request and receives the answer. `answered` is set when its first bytes arrive.
async fn run(
    connection: &mut TcpConnection,
    to: &Target,
    request: &FetchRequest,
    receiver: &mut BlockReceiver<'_>,
    answered: &mut bool,
) -> Result<(), CallError> {
    let broken = |error| match error {
        TcpError::Protocol(source) => CallError::Protocol { addr: to.addr, method: fetch::NAME, source },
        error => CallError::Broken { addr: to.addr, reason: error.to_string() },
    };
    while let Some(bytes) = receiver.session.poll_transmit() {
        fetch::unless_silent(request, to, connection.write(bytes)).await?.map_err(broken)?;
    }
    fetch::unless_silent(request, to, connection.flush()).await?.map_err(broken)?;
    while !receiver.session.has_ended() {
        let take = &mut |bytes: &[u8]| -> Result<(), ProtocolError> {
            *answered = true;
            receiver.take(bytes)
        };
        fetch::unless_silent(request, to, connection.receive(take)).await?.map_err(broken)?;
    }
    Ok(())
}

async fn dial(core: &Arc<Core>, to: &Target) -> Result<OpenConnection, HandshakeFailure> {
    let identity = core.credentials.identity();
    let verifier = Verifier::new(&identity, &core.credentials, Expected::target(&identity, to));
    let attempt = async {
        let tcp = connect(core, to.addr).await?;
        let name = ServerName::try_from(SERVER_NAME).expect("a name of letters");
        let mut config = tls::client(&identity, Arc::clone(&verifier));
        config.enable_secret_extraction = true;
        let tls = UnbufferedClientConnection::new(Arc::new(config), name)?;
        let metrics = core.metrics.tcp_connection(Direction::Out);
        let greeted = handshake::greet(tcp, tls, core.versions, READ_BYTES, metrics).await?;
        core.metrics.agreed(greeted.version);
        debug!(peer = %to.addr, role = %to.role, version = greeted.version, "connected by TCP");
        let proof = Proof::from_chain(&greeted.certificates, &identity);
        let proof = proof.expect("the verifier has parsed the same certificate");
        let connection = TcpConnection::new(greeted, core.tuning.by_kernel.then_some(Direction::In))?;
        Ok(OpenConnection { connection, lifetime: Lifetime::of(&proof), proof, records: 0 })
    };
    attempt.await.map_err(|error| failure(error, &verifier))
}

async fn connect(core: &Core, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if core.tuning.is_rail {
        socket.bind(SocketAddr::new(core.endpoint.local_addr()?.ip(), 0))?;
    }
    socket.connect(to).await
}

/// Why a connection failed.
fn failure(error: TcpError, verifier: &Verifier) -> HandshakeFailure {
    match error {
        TcpError::Tls(error) => HandshakeFailure::of_tls(&error, verifier),
        TcpError::Version(error) => HandshakeFailure::Ours(PeerRefusal::Version(error)),
        other => HandshakeFailure::Network(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use weft_types::Role;

    use super::*;

    #[test]
    fn tcp_is_tried_again_however_often_the_peer_answers_by_quic_meanwhile() {
        let pool = TcpPool::default();
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let to = Target { addr, role: Role::Node, name: None };
        pool.avoid(addr, Duration::ZERO);
        assert!(!pool.is_avoided(&to));
        let asked = pool.0.lock().avoided[&addr].since;
        for _ in 0..2 {
            pool.avoid_longer(&to);
            assert!(pool.is_avoided(&to));
            assert_eq!(pool.0.lock().avoided[&addr], Avoided { since: asked, span: AVOIDED_FOR });
        }
        drop(pool.quic_fallback(&to));
        assert!(!pool.is_avoided(&to), "QUIC stopped working too");
        pool.avoid(addr, SILENT_FOR);
        drop(pool.quic_fallback(&to));
        assert!(pool.is_avoided(&to), "a peer that never answered is not dialled for each fetch");
    }
}
