//! Sockets for blocks at one address, on several threads. Each connection is encrypted on one core, at some 1.5 GB/s, and a
//! fast link has room for several.
//!
//! ```text
//!            thread 0, its runtime ─ socket ─┐             ┌─ socket ─ thread 0 ─► block source
//!   fetch ─► the one with least to do        ├── network ──┤   these share one port
//!            thread 1, its runtime ─ socket ─┘             └─ socket ─ thread 1
//! ```
//! Over QUIC, lane n calls from a port that leaves the remainder n, by which the peer's kernel picks its lane n. Over TCP,
//! the peer moves each fetch to its least busy thread. With one lane, a single socket both fetches and serves.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use weft_types::Role;

use crate::blocks::Fetching;
use crate::dial::NoConnection;
use crate::profile::Tuning;
use crate::threads::{Running, Threads};
use crate::{
    BindError, BlockSink, BlockSource, CallError, Carrier, Credentials, Fabric, FetchRequest, Metrics, Routes, Target,
};

/// The sockets of one address, each on its thread.
#[derive(Debug)]
pub struct Lanes {
    lanes: Vec<Lane>,
    addr: SocketAddr,
    setup: Setup,
}

/// What the lanes of all addresses have in common.
#[derive(Clone, Debug)]
struct Setup {
    threads: Threads,
    tuning: Tuning,
    credentials: Credentials,
    metrics: Metrics,
    _running: Arc<Running>,
}

#[derive(Debug)]
struct Lane {
    thread: usize,
    calls: Fabric,
    serves: Fabric,
}

impl Lanes {
    /// Binds `count` lanes that serve at `addr`; `tuning` is [`crate::Profile::Bulk`], or one made from it.
    ///
    /// # Errors
    /// The address is taken or not ours, or a thread could not be started.
    pub fn bind(
        addr: SocketAddr,
        count: NonZero<usize>,
        tuning: impl Into<Tuning>,
        credentials: &Credentials,
        metrics: &Metrics,
    ) -> Result<Self, BindError> {
        let (threads, running) = Threads::start(count.get()).map_err(|source| BindError::Io { addr, source })?;
        let tuning = tuning.into();
        let credentials = credentials.clone();
        let setup = Setup { threads, tuning, credentials, metrics: metrics.clone(), _running: Arc::new(running) };
        Self::bind_on(addr, &(0..count.get()).collect::<Vec<_>>(), setup)
    }

    /// Lanes at the same port of another address, on their share of the same threads: they are for rail `number` of `rails`.
    pub(crate) fn beside(&self, ip: IpAddr, number: usize, rails: usize) -> Result<Self, BindError> {
        let all = self.setup.threads.count();
        let each = all.div_ceil(rails);
        let threads: Vec<_> = (0..each).map(|lane| (number * each + lane) % all).collect();
        let setup = Setup { tuning: self.setup.tuning.on_a_rail(), ..self.setup.clone() };
        Self::bind_on(SocketAddr::new(ip, self.addr.port()), &threads, setup)
    }

    fn bind_on(mut addr: SocketAddr, threads: &[usize], setup: Setup) -> Result<Self, BindError> {
        let count = threads.len();
        if count > 1 {
            // `SO_REUSEPORT` would also share the port with a socket of another process, so check first that it is
            // free.
            drop(UdpSocket::bind(addr).map_err(|source| BindError::Io { addr, source })?);
        }
        let mut lanes = Vec::with_capacity(count);
        for (number, thread) in threads.iter().copied().enumerate() {
            let _inside = setup.threads.handle(thread).enter();
            let bind = |addr, tuning| Fabric::bind(addr, tuning, &setup.credentials, setup.metrics.clone());
            let serves = bind(addr, setup.tuning.on_a_port_of(count))?;
            addr = serves.local_addr();
            // Answers to outgoing connections are routed by their destination port, which therefore must not be shared.
            let calls = if count > 1 {
                let at = |port| bind(SocketAddr::new(addr.ip(), port), setup.tuning);
                at(free_port(addr.ip(), number, count)).or_else(|_| at(0))?
            } else {
                serves.clone()
            };
            lanes.push(Lane { thread, calls, serves });
        }
        Ok(Self { lanes, addr, setup })
    }

    /// Address where blocks are served.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves blocks to peers of these roles until [`Lanes::close`].
    ///
    /// # Panics
    /// If the lanes already serve.
    pub fn serve(&self, roles: &'static [Role], source: &Arc<dyn BlockSource>) {
        self.serve_beside(roles, source, &Routes::new);
    }

    /// The same, beside other routes.
    pub(crate) fn serve_beside(
        &self,
        roles: &'static [Role],
        source: &Arc<dyn BlockSource>,
        others: &dyn Fn() -> Routes,
    ) {
        let threads = &self.setup.threads;
        for lane in &self.lanes {
            let _inside = threads.handle(lane.thread).enter();
            let routes = others().blocks(roles, Arc::clone(source));
            lane.serves.serve(Routes { threads: Some(threads.clone()), ..routes });
        }
    }

    /// Begins work for a peer on the lane with the least to do. It gets that lane's fabric. Dropping the result cancels it.
    ///
    /// # Errors
    /// The lanes were dropped before it was done.
    pub fn run<T, F, W>(
        &self,
        peer: SocketAddr,
        work: W,
    ) -> impl Future<Output = Result<T, CallError>> + Send + use<T, F, W>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
        W: FnOnce(Fabric) -> F,
    {
        let job = self.setup.threads.least_busy(self.lanes.iter().map(|lane| lane.thread));
        let lane = self.lanes.iter().find(|lane| lane.thread == job.number()).expect("the thread is a lane's");
        let running = job.run(work(lane.calls.clone()));
        async move { running.await.ok_or_else(|| NoConnection::from("the lane is closed".to_owned()).to(peer)) }
    }

    /// Makes the next fetch from this target open a new connection, on each lane.
    pub(crate) fn redial(&self, to: &Target) {
        for lane in &self.lanes {
            lane.calls.redial(to);
        }
    }

    /// Closes all sockets, as [`Fabric::close`] does.
    pub async fn close(&self) {
        for lane in &self.lanes {
            lane.serves.close().await;
            lane.calls.close().await;
        }
    }
}

impl Carrier for Lanes {
    fn streams(&self) -> usize {
        self.lanes.len()
    }

    fn fetch(&self, to: Target, request: FetchRequest, sink: Box<dyn BlockSink>, deadline: Duration) -> Fetching {
        let fetching = self.run(to.addr, move |fabric| Carrier::fetch(&fabric, to, request, sink, deadline));
        Box::pin(async move { fetching.await? })
    }
}

/// A port that is free, and leaves this remainder when divided by `count`; 0 if none is found.
fn free_port(ip: IpAddr, remainder: usize, count: usize) -> u16 {
    // The kernel picks ports at random.
    let free = (0..32 * count).filter_map(|_| UdpSocket::bind((ip, 0)).and_then(|socket| socket.local_addr()).ok());
    free.map(|addr| addr.port()).find(|port| usize::from(*port) % count == remainder).unwrap_or(0)
}
