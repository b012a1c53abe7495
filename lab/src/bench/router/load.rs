//! Clients on one thread of this process. They send as many requests as their connections allow, or a fixed number per
//! second.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::super::latencies::Latencies;
use super::chats::Chats;
use super::cores::Cores;
use super::http1::Connection;

/// A load: the requests, and how they are sent.
#[derive(Clone)]
pub(super) struct Load {
    pub(super) chats: Arc<Chats>,
    pub(super) connections: usize,
    /// Requests per second; `None`: each connection sends the next request as soon as the last was answered.
    pub(super) rate: Option<f64>,
    pub(super) warm: Duration,
    pub(super) window: Duration,
}

/// Results of the measured window.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) requests: u64,
    pub(super) events: u64,
    /// CPU time of the measured process.
    pub(super) cpu: Duration,
    pub(super) latencies: Latencies,
}

#[derive(Default)]
struct Shared {
    next: AtomicU64,
    requests: AtomicU64,
    events: AtomicU64,
    measuring: AtomicBool,
    latencies: Mutex<Latencies>,
}

impl Load {
    /// Sends the load to `addr`. `cpu` returns the CPU time that the process there has used so far.
    pub(super) fn run(
        &self,
        cores: Cores,
        addr: SocketAddr,
        cpu: impl Fn() -> anyhow::Result<Duration> + Send,
    ) -> anyhow::Result<Seen> {
        let sent = std::thread::scope(|threads| {
            let thread = threads.spawn(|| {
                cores.pin_ours();
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(self.send(addr, cpu))
            });
            thread.join()
        });
        sent.unwrap_or_else(|_| bail!("the load panicked"))
    }

    async fn send(&self, addr: SocketAddr, cpu: impl Fn() -> anyhow::Result<Duration>) -> anyhow::Result<Seen> {
        let shared = Arc::new(Shared::default());
        let mut clients = JoinSet::new();
        let begun = Instant::now();
        for _ in 0..self.connections {
            clients.spawn(client(addr, self.clone(), Arc::clone(&shared), begun));
        }
        let counts = || (shared.requests.load(Ordering::Relaxed), shared.events.load(Ordering::Relaxed));
        let measuring = async {
            sleep(self.warm).await;
            shared.measuring.store(true, Ordering::Relaxed);
            let (requests, events) = counts();
            let before = cpu()?;
            sleep(self.window).await;
            let (requests_then, events_then) = counts();
            let after = cpu()?;
            let latencies = std::mem::take(&mut *shared.latencies.lock());
            let requests = requests_then - requests;
            let events = events_then - events;
            anyhow::Ok(Seen { requests, events, cpu: after.saturating_sub(before), latencies })
        };
        tokio::select! {
            seen = measuring => {
                let seen = seen?;
                ensure!(seen.requests + seen.events > 0, "nothing was answered at {addr}");
                Ok(seen)
            }
            Some(ended) = clients.join_next() => {
                ended.context("a client panicked")??;
                bail!("a client ended by itself")
            }
        }
    }
}

/// Sends requests over one connection, until an error.
async fn client(addr: SocketAddr, load: Load, shared: Arc<Shared>, begun: Instant) -> anyhow::Result<()> {
    let mut connection =
        Connection::new(TcpStream::connect(addr).await.with_context(|| format!("cannot connect to {addr}"))?)?;
    let mut request = Vec::new();
    loop {
        let number = shared.next.fetch_add(1, Ordering::Relaxed);
        load.chats.write(number, &mut request);
        let mut sent = Instant::now();
        if let Some(rate) = load.rate {
            let due = begun + Duration::from_secs_f64(number as f64 / rate);
            // If no connection was free in time, the latency counts from when the request was due. Otherwise it counts
            // from when the request is sent, so that a late timer does not add to it.
            let was_free = sent < due;
            sleep_until(due).await;
            sent = if was_free { Instant::now() } else { due };
        }
        connection.send(&request).await.context("a request broke off")?;
        // Count the events as they come: a stream lasts longer than the measured window.
        let count = |piece: &[u8]| {
            let events = piece.windows(2).filter(|bytes| bytes == b"\n\n").count() as u64;
            shared.events.fetch_add(events, Ordering::Relaxed);
        };
        let answer = connection.receive_in_pieces(count).await.context("an answer broke off")?;
        let answer = answer.context("the connection was closed")?;
        if !answer.is_ok() {
            bail!("answered: {} {}", String::from_utf8_lossy(answer.head), String::from_utf8_lossy(answer.body));
        }
        let took = sent.elapsed();
        shared.requests.fetch_add(1, Ordering::Relaxed);
        if shared.measuring.load(Ordering::Relaxed) {
            shared.latencies.lock().add(took);
        }
    }
}
