//! Serves blocks over TCP, at the same port number that the fabric has for UDP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls::server::UnbufferedServerConnection;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tracing::{debug, warn};
use weft_transport_proto::{FETCH_BLOCKS_MAX, Frame, ProtocolError};
use weft_types::BlockHash;

use super::connection::TcpConnection;
use super::error::TcpError;
use super::{failure, handshake};
use crate::metrics::Direction;
use crate::server::{BlockWriter, ConnectionPermit, Outcome, ServedPeer, Server, UNREAD_MAX, session};
use crate::threads::Job;
use crate::tls;
use crate::trust::{Expected, HandshakeFailure, Verifier};
use crate::validity::{self, Lifetime, Proof};

/// Longest handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(3);
/// How long a connection may be idle. This is longer than a client keeps it.
const IDLE_FOR: Duration = Duration::from_secs(60);
/// Traffic class of blocks, "low-priority data" (CS1 of RFC 4594), and their priority in this host's own queues
/// (Linux's `TC_PRIO_BULK`). Calls and Raft set neither, so they are sent first.
const TRAFFIC_CLASS: u32 = 8 << 2;
const PRIORITY: u32 = 2;
/// Pause after a failed `accept`, which mostly means that the process is out of file descriptors.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);
/// Length of the accept queue.
const BACKLOG: i32 = 1024;
/// Bytes read at once. Requests are short.
const READ_BYTES: usize = 32 << 10;

/// Serves until the fabric closes. If the port is taken, peers fetch over QUIC.
pub(crate) fn serve(server: &Arc<Server>, addr: SocketAddr) {
    match listen(addr, server.core.tuning.sharers > 1) {
        Ok(listener) => drop(tokio::spawn(accept(Arc::clone(server), listener))),
        Err(error) => warn!(%addr, "cannot bind TCP, so peers fetch over QUIC, which needs more CPU: {error}"),
    }
}

fn listen(addr: SocketAddr, shares_port: bool) -> std::io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // Connections of an earlier process may still occupy the port for a minute.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shares_port)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

async fn accept(server: Arc<Server>, listener: TcpListener) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = server.core.closed() => return,
        };
        match accepted {
            Ok((tcp, addr)) => {
                let Some(room) = server.admit() else { continue };
                let server = Arc::clone(&server);
                tokio::spawn(async move {
                    if let Some((client, connection)) = greet(&server, tcp, addr, room).await {
                        client.serve(connection, None).await;
                    }
                });
            }
            Err(error) => {
                if server.core.refusals.may_log("unaccepted") {
                    warn!(
                        "cannot accept peers by TCP: {error}; if too many files are open, raise their limit \
                         (`LimitNOFILE`, `ulimit -n`)"
                    );
                }
                tokio::time::sleep(EXHAUSTED_PAUSE).await;
            }
        }
    }
}

/// Marks a connection as low priority, so that other packets are sent before blocks.
fn yield_to_calls(tcp: &TcpStream, peer: SocketAddr) -> std::io::Result<()> {
    let socket = SockRef::from(tcp);
    if peer.is_ipv4() {
        socket.set_tos_v4(TRAFFIC_CLASS)?;
    } else {
        socket.set_tclass_v6(TRAFFIC_CLASS)?;
    }
    socket.set_priority(PRIORITY)
}

/// An authenticated peer.
struct Client {
    served: ServedPeer,
    proof: Proof,
    lifetime: Lifetime,
    _room: ConnectionPermit,
}

/// A request, and its place on the thread that answers it.
type Assigned = (Frame, Option<Job>);

/// `None` if the handshake failed, which is logged.
async fn greet(
    server: &Arc<Server>,
    tcp: TcpStream,
    addr: SocketAddr,
    room: ConnectionPermit,
) -> Option<(Client, TcpConnection)> {
    let core = &server.core;
    let identity = core.credentials.identity();
    let verifier = Verifier::new(&identity, &core.credentials, Expected::any_role(&identity));
    let greeting = async {
        // Applies to bytes that are not acknowledged, and to those that wait because the peer does not read.
        SockRef::from(&tcp).set_tcp_user_timeout(Some(UNREAD_MAX))?;
        if let Err(error) = yield_to_calls(&tcp, addr) {
            debug!(peer = %addr, "blocks are not marked as low-priority data: {error}");
        }
        let mut config = tls::server(&identity, Arc::clone(&verifier));
        config.enable_secret_extraction = true;
        let tls = UnbufferedServerConnection::new(Arc::new(config))?;
        let metrics = core.metrics.tcp_connection(Direction::In);
        let greeted = handshake::greet(tcp, tls, core.versions, READ_BYTES, metrics).await?;
        core.metrics.agreed(greeted.version);
        let proof = Proof::from_chain(&greeted.certificates, &identity);
        let proof = proof.expect("the verifier has parsed the same certificate");
        let served = ServedPeer::new(Arc::clone(server), proof.peer.clone(), addr, greeted.version);
        debug!(peer = %addr, who = %served.peer, "serving by TCP");
        let connection = TcpConnection::new(greeted, core.tuning.by_kernel.then_some(Direction::Out))?;
        Ok((Client { served, lifetime: Lifetime::of(&proof), proof, _room: room }, connection))
    };
    let failed = match tokio::time::timeout(HANDSHAKE_MAX, greeting).await {
        Ok(Ok(greeted)) => return Some(greeted),
        Ok(Err(error)) => failure(error, &verifier),
        Err(_) => HandshakeFailure::Network(format!("no handshake within {HANDSHAKE_MAX:?}")),
    };
    core.refusals.failed(addr, &failed);
    None
}

impl Client {
    /// Answers fetches, beginning with the `first`, until the peer is gone. The kernel assigns connections to threads by a
    /// hash, so the connection moves whenever another thread has less to do.
    async fn serve(self, mut connection: TcpConnection, first: Option<Assigned>) {
        let core = &self.served.server.core;
        let moving = tokio::select! {
            moving = self.fetches(&mut connection, first) => moving,
            (_, refusal) = validity::until_invalid(&core.credentials, &self.proof, self.lifetime) => {
                core.refusals.refused_peer(self.served.addr, &refusal);
                None
            }
            () = core.closed() => None,
        };
        if let Some((frame, job)) = moving {
            self.move_to(connection, frame, job);
        }
    }

    fn move_to(self, connection: TcpConnection, frame: Frame, job: Job) {
        job.handle().clone().spawn(async move {
            if let Ok(connection) = connection.moved_here() {
                self.serve(connection, Some((frame, Some(job)))).await;
            }
        });
    }

    /// Answers one fetch after the other. Returns the first that is for another thread; `None` when the peer is gone.
    async fn fetches(&self, connection: &mut TcpConnection, mut first: Option<Assigned>) -> Option<(Frame, Job)> {
        loop {
            let next = match first.take() {
                Some(first) => Ok(first),
                None => {
                    let frame = tokio::time::timeout(IDLE_FOR, connection.frame()).await.ok()?;
                    frame.map(|frame| (frame, self.served.server.least_busy_thread()))
                }
            };
            let outcome = match next {
                Ok((frame, Some(job))) if !job.is_here() => return Some((frame, job)),
                Ok((Frame::Fetch { blocks, block_bytes }, _job)) => {
                    fetch(&self.served, connection, blocks, block_bytes).await
                }
                Ok((other, _)) => Err(ProtocolError::UnexpectedFrame { expected: "Fetch", got: other.kind() }.into()),
                Err(error) => Err(error),
            };
            if let Err(TcpError::Protocol(fault)) = &outcome {
                self.served.broke_protocol(fault);
            }
            if !matches!(outcome, Ok(Outcome::Ok)) {
                return None;
            }
        }
    }
}

async fn fetch(
    served: &ServedPeer,
    connection: &mut TcpConnection,
    blocks: u32,
    block_bytes: u64,
) -> Result<Outcome, TcpError> {
    let len = blocks as usize * BlockHash::LEN;
    let max = FETCH_BLOCKS_MAX * BlockHash::LEN;
    if len > max {
        return Err(ProtocolError::TooLong { what: "request", len: len as u64, max: max as u64 }.into());
    }
    let hashes = tokio::time::timeout(IDLE_FOR, connection.exactly(len)).await.map_err(|_| TcpError::Closed)??;
    let admitted = served.admit_fetch().and_then(|admitted| Ok((admitted, session(blocks, block_bytes, hashes)?)));
    let outcome = match admitted {
        Ok(((_room, source), session)) => Ok(served.send_blocks(connection, session, source).await),
        Err(refusal) => {
            let text = refusal.wire_text();
            let frame = Frame::Refuse { code: refusal.code, len: text.len() as u64 }.encode();
            connection.write(Bytes::from([&frame, text.as_bytes()].concat())).await?;
            Err(refusal)
        }
    };
    served.count("fetch", &outcome);
    let flushed = BlockWriter::flush(connection).await;
    Ok(if flushed { outcome.unwrap_or(Outcome::Ok) } else { Outcome::Gone })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocks_yield_to_calls() {
        let listener = listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (tcp, peer) = listener.accept().await.unwrap();
        yield_to_calls(&tcp, peer).unwrap();
        let socket = SockRef::from(&tcp);
        // The kernel uses the lowest two bits for congestion notification.
        assert_eq!((socket.tos_v4().unwrap() & !3, socket.priority().unwrap()), (TRAFFIC_CLASS, PRIORITY));
    }
}
