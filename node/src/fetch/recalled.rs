//! Fetches blocks that only a device has: of an engine here, or of one at a peer. Tells peers which copies are now spare.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use weft_attach::Source;
use weft_store::Arena;
use weft_types::{BlockHash, IndexKey};

use super::{Asked, FLIGHT_BLOCKS_MAX, Fetcher, Remote};
use crate::directory::PeerHolder;
use crate::recall::{ANSWERS_WITHIN, PrepareRequest, recall};

/// Holders that are told of a fetch. What more hosts have is in use by many.
const TOLD_MAX: usize = 8;

impl Fetcher {
    /// Starts a flight for the blocks that only devices of this host have, unless this load has asked for them before.
    pub(super) fn recall_from_devices(&self, arena: &Arc<Arena>, rest: &[BlockHash], asked: &mut [Asked]) {
        let mut tier = arena.tier();
        let is_wanted = |at: &usize| !asked[*at].devices && tier.is_recallable(&rest[*at].index_key());
        let wanted: Vec<_> = (0..rest.len()).filter(is_wanted).collect();
        if wanted.is_empty() {
            return;
        }
        tier.recall(&keys(rest));
        drop(tier);
        let Some((flight, claimed)) = self.flights.claim(Source::Host, rest, &wanted, 2 * FLIGHT_BLOCKS_MAX) else {
            return;
        };
        for at in claimed {
            asked[at].devices = true;
        }
        let arena = Arc::clone(arena);
        self.tasks.spawn(async move {
            let blocks = flight.blocks();
            let settled = |at: usize| match arena.pin(&blocks[at]) {
                Some(pinned) => flight.land(&blocks[at], pinned),
                None => flight.miss(&blocks[at]),
            };
            recall(&arena, &keys(blocks), settled).await;
        });
    }

    /// Tells peers that `blocks` are about to be fetched, and waits until one of those that have most of them is ready.
    /// One that does not answer counts as ready: the fetch finds out what is wrong with it.
    pub(super) async fn prepare(
        &self,
        remote: &Remote,
        arena: &Arena,
        sources: &[PeerHolder],
        (front, blocks): (Vec<IndexKey>, Vec<IndexKey>),
        deadline: Instant,
    ) {
        if blocks.is_empty() || weft_values::is_of_values(arena.contract()) {
            return;
        }
        let mut request = PrepareRequest { contract: arena.contract().id(), front, blocks, waited: Duration::ZERO };
        let reach = sources.iter().map(|source| source.blocks).max();
        let mut least = u32::MAX;
        let mut progress = Instant::now();
        while least > 0 && Instant::now() < deadline {
            let patience =
                (ANSWERS_WITHIN + self.silence_max).min(deadline.saturating_duration_since(Instant::now()) / 2);
            let answers =
                join_all(sources.iter().map(|source| remote.directory.prepare(&source.node, &request, patience))).await;
            let fullest = sources.iter().zip(answers).filter(|(source, _)| Some(source.blocks) == reach);
            let pending = fullest.map(|(_, answer)| answer.unwrap_or_default().pending).min().unwrap_or(0);
            if pending < least {
                least = pending;
                progress = Instant::now();
            }
            request.front.clear();
            request.waited = progress.elapsed();
        }
    }

    /// Tells the holders which of the `wanted` positions have arrived: each knows only of the blocks that it has sent itself.
    /// It hears of no more than it had before the fetch, so two nodes never cede a block to each other.
    pub(super) fn take_over(
        &self,
        remote: &Remote,
        arena: &Arena,
        holders: &[PeerHolder],
        span: &[BlockHash],
        wanted: &[usize],
    ) {
        if !(2..=TOLD_MAX).contains(&holders.len()) || weft_values::is_of_values(arena.contract()) {
            return;
        }
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else { return };
        let arrived: Vec<_> = wanted.iter().take_while(|at| arena.tier().contains(&span[**at])).collect();
        let notice = |holder: &PeerHolder| {
            let front = arrived.iter().filter(|at| ***at < holder.blocks).map(|at| span[**at].index_key()).collect();
            let request =
                PrepareRequest { contract: arena.contract().id(), front, blocks: Vec::new(), waited: Duration::ZERO };
            (!request.front.is_empty()).then(|| (holder.node.clone(), request))
        };
        let notices: Vec<_> = holders.iter().filter_map(notice).collect();
        let directory = Arc::clone(&remote.directory);
        let within = self.timeouts.lookup;
        self.tasks.spawn(async move {
            let _permit = permit;
            join_all(notices.iter().map(|(node, request)| directory.prepare(node, request, within))).await;
        });
    }
}

pub(super) fn keys(blocks: &[BlockHash]) -> Vec<IndexKey> {
    blocks.iter().map(BlockHash::index_key).collect()
}
