//! Accepts connections, verifies their certificates and agrees on a version. Each stream is then answered by a task of
//! its own ([`answer`]).

mod answer;
mod link;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, Incoming, RecvStream, SendStream, ServerConfig};
use tokio::sync::Semaphore;
use tracing::{debug, warn};
use weft_transport_proto::ProtocolError;

pub(crate) use self::answer::{BlockWriter, Outcome, UNREAD_MAX, session};
use self::link::{Link, Shares};
use crate::fabric::core::Core;
use crate::metrics::Direction;
use crate::routes::Routes;
use crate::threads::Job;
use crate::trust::{Expected, HandshakeFailure, Verifier};
use crate::validity::{self, Lifetime, Proof};
use crate::{Credentials, Identity, Peer, hello, tls};

/// Maximum number of incoming connections, including those in their handshake. A metadata member has one from each
/// router and from each node, of which there are 4,096 at most. Further connections are refused before any
/// cryptography.
const CONNECTIONS_MAX: usize = 8192;

/// Longest time from when a peer opens a stream until its request has arrived.
const REQUEST_MAX: Duration = Duration::from_secs(30);

/// Maximum number of connections that wait to be accepted. On a fabric that never serves, they wait until they time
/// out.
const INCOMING_MAX: usize = 1024;
/// Maximum number of bytes buffered for all of these connections together.
const INCOMING_BYTES_MAX: u64 = 4 << 20;

/// State shared by all incoming connections of a fabric.
pub(crate) struct Server {
    pub(crate) core: Arc<Core>,
    routes: Routes,
    connections: AtomicUsize,
    calls: Semaphore,
    subscriptions: Semaphore,
    fetches: Semaphore,
    shares: Shares,
}

/// Serves until the fabric closes.
pub(crate) fn start(core: &Arc<Core>, routes: Routes) -> Arc<Server> {
    let limits = routes.limits;
    let server = Arc::new(Server {
        core: Arc::clone(core),
        connections: AtomicUsize::new(0),
        calls: Semaphore::new(limits.calls),
        subscriptions: Semaphore::new(limits.subscriptions),
        fetches: Semaphore::new(limits.fetches),
        shares: Shares::default(),
        routes,
    });
    tokio::spawn(Arc::clone(&server).accept());
    server
}

impl Server {
    async fn accept(self: Arc<Self>) {
        while let Some(incoming) = self.core.endpoint.accept().await {
            let Some(room) = self.admit() else {
                incoming.refuse();
                continue;
            };
            let server = Arc::clone(&self);
            tokio::spawn(async move {
                let _room = room;
                server.connection(incoming).await;
            });
        }
    }

    /// Reserves a place for one more connection, unless [`CONNECTIONS_MAX`] is reached.
    pub(crate) fn admit(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let room = ConnectionPermit(Arc::clone(self));
        if self.connections.fetch_add(1, Ordering::Relaxed) < CONNECTIONS_MAX {
            return Some(room);
        }
        self.core.metrics.refused.with_label_values(&["too_many"]).inc();
        None
    }

    /// A place on the thread that has the least to do; `None` if blocks are served by one runtime.
    pub(crate) fn least_busy_thread(&self) -> Option<Job> {
        self.routes.threads.as_ref().map(|threads| threads.least_busy(0..threads.count()))
    }

    async fn connection(self: Arc<Self>, incoming: Incoming) {
        let addr = incoming.remote_address();
        let identity = self.core.credentials.identity();
        let verifier = Verifier::new(&identity, &self.core.credentials, Expected::any_role(&identity));
        match self.handshake(incoming, &identity, &verifier).await {
            Ok((connection, version, proof)) => {
                let core = Arc::clone(&self.core);
                let lifetime = Lifetime::of(&proof);
                let peer = proof.peer.clone();
                tokio::spawn(validity::enforce(core, connection.clone(), proof, lifetime));
                Arc::new(ServedPeer::new(self, peer, addr, version)).serve(connection).await;
            }
            Err(failure) => self.core.refusals.failed(addr, &failure),
        }
    }

    /// Completes the TLS handshake, then the version handshake. Each connection has its own configuration because the
    /// verifier records why it refused the peer, and the datagram size depends on the peer's address.
    async fn handshake(
        &self,
        incoming: Incoming,
        identity: &Arc<Identity>,
        verifier: &Arc<Verifier>,
    ) -> Result<(Connection, u16, Proof), HandshakeFailure> {
        let mut config = ServerConfig::with_crypto(tls::quic_server(identity, Arc::clone(verifier)));
        config.transport_config(self.core.tuning.transport(incoming.remote_address().ip()));
        let failed = |error| HandshakeFailure::of(&error, verifier);
        let connection = incoming.accept_with(Arc::new(config)).map_err(failed)?.await.map_err(failed)?;
        let version =
            hello::exchange(&connection, self.core.versions).await.map_err(|error| error.into_failure(verifier))?;
        self.core.metrics.agreed(version);
        let proof = Proof::of(&connection, identity).expect("the verifier has parsed the same certificate");
        Ok((connection, version, proof))
    }
}

/// One of [`CONNECTIONS_MAX`] places, released when dropped.
pub(crate) struct ConnectionPermit(Arc<Server>);

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An authenticated peer that is being served.
pub(crate) struct ServedPeer {
    pub(crate) server: Arc<Server>,
    pub(crate) peer: Peer,
    pub(crate) addr: SocketAddr,
    /// Protocol version of the connection.
    version: u16,
    link: Mutex<Link>,
}

impl ServedPeer {
    pub(crate) fn new(server: Arc<Server>, peer: Peer, addr: SocketAddr, version: u16) -> Self {
        Self { server, peer, addr, version, link: Mutex::default() }
    }

    async fn serve(self: Arc<Self>, connection: Connection) {
        let core = &self.server.core;
        debug!(peer = %self.addr, who = %self.peer, "serving");
        tokio::spawn(core.metrics.clone().account(connection.clone(), core.tuning.profile, Direction::In));
        // QUIC limits how many streams are open at a time.
        while let Ok((send, recv)) = connection.accept_bi().await {
            let served = Arc::clone(&self);
            let connection = connection.clone();
            tokio::spawn(async move { served.stream(connection, send, recv).await });
        }
    }

    async fn stream(&self, connection: Connection, send: SendStream, recv: RecvStream) {
        if let Err(fault) = self.answer(connection, send, recv).await {
            self.broke_protocol(&fault);
        }
    }

    pub(crate) fn broke_protocol(&self, fault: &ProtocolError) {
        warn!(peer = %self.addr, who = %self.peer, "the peer violated the protocol: {fault}");
    }
}

/// Initial server configuration of an endpoint, without which it would accept no connections. Each connection gets its
/// own configuration in [`Server::handshake`].
pub(crate) fn any_connection(credentials: &Credentials) -> ServerConfig {
    let identity = credentials.identity();
    let verifier = Verifier::new(&identity, credentials, Expected::any_role(&identity));
    let mut config = ServerConfig::with_crypto(tls::quic_server(&identity, verifier));
    config.max_incoming(INCOMING_MAX).incoming_buffer_size_total(INCOMING_BYTES_MAX);
    config
}
