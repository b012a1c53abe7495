//! A reader's connections from one port to its peers. Each carries one fetch at a time, and is kept for the next one unless
//! that fetch fails or is cancelled.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use weft_transport::{Fabric, Subscription, Target};

use crate::messages::{Accepted, Connect, ConnectRequest};
use crate::port::Port;
use crate::queue_pair::{End, QueuePair};

/// Connections to one peer: one reads while the blocks of the other are verified. Further fetches wait for them.
const PER_PEER: usize = 2;
/// How long an idle connection is kept.
const IDLE_FOR: Duration = Duration::from_secs(60);

/// Both ends of a connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) queue_pair: QueuePair,
    pub(crate) far: Accepted,
    /// Keeps the holder's queue pair.
    session: Subscription<Accepted>,
}

/// The connections of one port, by peer.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<HashMap<Target, PeerConnections>>);

#[derive(Debug)]
struct PeerConnections {
    permits: Arc<Semaphore>,
    idle: Vec<(Connection, Instant)>,
}

impl Connection {
    /// `position`: place of the port among this host's.
    pub(crate) async fn open(
        port: &Arc<Port>,
        position: usize,
        fabric: &Fabric,
        to: &Target,
        within: Duration,
    ) -> Result<Self, String> {
        let mut queue_pair = QueuePair::new(port, End::Reader)?;
        let request = ConnectRequest { position: position as u32, address: queue_pair.address() };
        let mut session = fabric.subscribe::<Connect>(to, &request, within).await.map_err(|error| error.to_string())?;
        let far = session.next().await.map_err(|error| error.to_string())?.ok_or("the peer sent no queue pair")?;
        let address = far.address;
        let connecting = tokio::task::spawn_blocking(move || queue_pair.connect(&address).map(|()| queue_pair));
        let queue_pair = connecting.await.map_err(|error| error.to_string()).flatten()?;
        Ok(Self { queue_pair, far, session })
    }

    /// Whether the holder still has its end: nothing more comes over the session until that ends.
    fn is_open(&mut self) -> bool {
        pin!(self.session.next()).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

impl Connections {
    /// Waits for the right to use a connection to a peer. Also returns an idle one, if there is any.
    pub(crate) async fn take(&self, to: &Target) -> (OwnedSemaphorePermit, Option<Connection>) {
        let new = || PeerConnections { permits: Arc::new(Semaphore::new(PER_PEER)), idle: Vec::new() };
        let permits = Arc::clone(&self.0.lock().entry(to.clone()).or_insert_with(new).permits);
        let permit = permits.acquire_owned().await.expect("it is never closed");
        let next = || self.0.lock().get_mut(to)?.idle.pop();
        (permit, std::iter::from_fn(next).find_map(|(mut idle, _)| idle.is_open().then_some(idle)))
    }

    /// Keeps a connection on which no read is under way.
    pub(crate) fn keep(&self, to: &Target, connection: Connection, _permit: OwnedSemaphorePermit) {
        if let Some(peer) = self.0.lock().get_mut(to) {
            peer.idle.push((connection, Instant::now()));
        }
    }

    /// Closes the connections that were idle for long, and forgets peers without any.
    pub(crate) fn prune(&self) {
        let mut closed = Vec::new();
        self.0.lock().retain(|_, peer| {
            closed.extend(peer.idle.extract_if(.., |(_, since)| since.elapsed() > IDLE_FOR));
            !peer.idle.is_empty() || Arc::strong_count(&peer.permits) > 1
        });
    }
}
