//! Fetches blocks that an engine here is about to request, as announced by the router that sent it the request.

use std::sync::Arc;
use std::time::Duration;

use prometheus::IntCounter;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use weft_transport::{Refusal, RefusalCode};
use weft_types::{FetchSpeedRequest, FetchSpeedResponse, PrefetchRequest};

use super::take::fetch_prefix;
use crate::arenas::Arenas;
use crate::fetch::Fetcher;

/// Requests whose blocks are prefetched at a time: 32, half as many as there are flights. That leaves room for what
/// engines request themselves.
const PREFETCHES_MAX: usize = 32;

/// Longest time for one prefetch: 10 s. By then, its engine has requested the blocks, or computes them.
const WITHIN: Duration = Duration::from_secs(10);

/// Prefetches the blocks that routers announce.
#[derive(Debug)]
pub(crate) struct Prefetcher {
    arenas: Arc<Arenas>,
    fetcher: Arc<Fetcher>,
    seats: Arc<Semaphore>,
    draining: CancellationToken,
    tasks: TaskTracker,
    /// Blocks that were prefetched.
    brought: IntCounter,
}

impl Prefetcher {
    /// Prefetches into these arenas, until the node drains.
    pub(crate) fn new(
        arenas: Arc<Arenas>,
        fetcher: Arc<Fetcher>,
        draining: CancellationToken,
        tasks: TaskTracker,
        brought: IntCounter,
    ) -> Self {
        Self { arenas, fetcher, seats: Arc::new(Semaphore::new(PREFETCHES_MAX)), draining, tasks, brought }
    }

    /// The speed that a prefetch can expect from peers.
    pub(crate) fn speed(&self, FetchSpeedRequest { contract }: FetchSpeedRequest) -> FetchSpeedResponse {
        let arena = self.arenas.all().into_iter().find(|arena| arena.contract().id() == contract);
        let tokens_per_second = arena.zip(self.fetcher.peer_bytes_per_s()).map(|(arena, bytes_per_s)| {
            let blocks_per_s = bytes_per_s / arena.region().geometry().block_bytes as f64;
            (blocks_per_s * f64::from(arena.contract().model_key.block_tokens.get())) as u32
        });
        FetchSpeedResponse { tokens_per_second }
    }

    /// Starts a prefetch, without waiting for it. If there is no room for it, the blocks are fetched when the engine
    /// requests them.
    pub(crate) fn prefetch(&self, request: PrefetchRequest) -> Result<(), Refusal> {
        let PrefetchRequest { contract, blocks, owner, peers } = request;
        let count = blocks.len();
        if count > PrefetchRequest::BLOCKS_MAX {
            let message = format!("{count} blocks: expected {} at most", PrefetchRequest::BLOCKS_MAX);
            return Err(Refusal::new(RefusalCode::BadRequest, message));
        }
        let arenas = self.arenas.all();
        let arena = arenas.iter().find(|arena| arena.contract().id() == contract).cloned();
        let (Some(arena), Ok(seat), false) =
            (arena, Arc::clone(&self.seats).try_acquire_owned(), self.draining.is_cancelled())
        else {
            return Ok(());
        };
        self.fetcher.prefetched().expect(&blocks);
        let fetcher = Arc::clone(&self.fetcher);
        let brought = self.brought.clone();
        self.tasks.spawn(async move {
            let _seat = seat;
            let came = fetch_prefix(&fetcher, &arena, owner, &blocks, Instant::now() + WITHIN, peers).await;
            brought.inc_by(came as u64);
        });
        Ok(())
    }
}
