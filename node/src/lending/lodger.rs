//! The borrowing side: finds lenders, and lodges at them what is about to be evicted here.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use weft_store::disk::Candidate;
use weft_store::{Arena, Vacancy};
use weft_transport::{CallError, RefusalCode};
use weft_types::NodeSpec;

use super::lenders::Lenders;
use super::lodge::{Lodge, LodgeRequest, LodgeResponse};
use crate::clear::Clears;
use crate::handover::Budget;
use crate::metrics::Metrics;
use crate::other_nodes::OtherNodes;
use crate::tiers::Tiers;

/// Runs that are lodged at a time, each over one stream: 4, which move what eight GPUs compute.
pub(super) const LANES: usize = 4;

/// Bytes of a run: 64 MiB, a tenth of a second on a good link.
const RUN_BYTES: u64 = 64 << 20;

/// After runs that have shared a link with fetches, none begins for so many times as long.
const YIELDS: u32 = 7;

/// Pause between two looks at the arenas, in which further blocks come.
const LOOK_PAUSE: Duration = Duration::from_millis(2);

/// Time for which a lender is passed over that was busy, or has taken none of a run.
const BUSY_REST: Duration = Duration::from_millis(50);

/// Peers that are asked for their vacancy in a second. So a cluster without lenders pays little, however large it is.
const ASKED_MAX: usize = 8;
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// Lodges the blocks of this node.
#[derive(Debug)]
pub(crate) struct Lodger {
    tiers: Tiers,
    others: Arc<OtherNodes>,
    clears: Arc<Clears>,
    bulk: SocketAddr,
    metrics: Metrics,
    lenders: Mutex<Lenders>,
    /// Notified while blocks are about to be evicted.
    is_short: Notify,
}

impl Lodger {
    /// Lenders fetch from `bulk`.
    pub(crate) fn new(
        tiers: Tiers,
        others: Arc<OtherNodes>,
        clears: Arc<Clears>,
        bulk: SocketAddr,
        metrics: Metrics,
    ) -> Self {
        Self { tiers, others, clears, bulk, metrics, lenders: Mutex::default(), is_short: Notify::new() }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(self.keep_lodging(), self.keep_asking());
    }

    /// Lodges the guests of arenas that end with this process at other lenders, within the budget.
    pub(crate) async fn hand_on(&self, budget: Budget) {
        let mut arenas = self.tiers.arenas.ending();
        arenas.retain(|arena| arena.tier().held().guests > 0);
        let mut bytes = budget.bytes;
        let handing = async {
            self.ask(&arenas, Duration::ZERO).await;
            for arena in &arenas {
                let block_bytes = arena.region().geometry().block_bytes;
                let mut guests = arena.tier().guests();
                guests.truncate(usize::try_from(bytes / block_bytes).unwrap_or(usize::MAX));
                bytes -= guests.len() as u64 * block_bytes;
                guests.reverse();
                self.lodge(arena, &guests).await;
            }
        };
        if !arenas.is_empty() && timeout_at(budget.until, handing).await.is_err() {
            tracing::info!("there was no time to hand on all blocks that other nodes had lodged here");
        }
    }

    async fn keep_lodging(&self) {
        loop {
            self.tiers.arenas.stirred.notified().await;
            for arena in self.lodging_arenas() {
                if !arena.tier().is_lodging_due() {
                    continue;
                }
                self.is_short.notify_one();
                if self.lenders.lock().of(arena.contract().id()).is_empty() {
                    continue;
                }
                let mut leaving = arena.tier().to_lodge();
                // A load would read these from the drive, and never from a lender.
                if let Some(disk) = self.tiers.disk_tier() {
                    leaving.retain(|candidate| !disk.contains(&candidate.block));
                }
                self.lodge(&arena, &leaving).await;
            }
            sleep(LOOK_PAUSE).await;
        }
    }

    async fn keep_asking(&self) {
        let mut listed = 0;
        loop {
            self.is_short.notified().await;
            let mut arenas = self.lodging_arenas();
            arenas.retain(|arena| arena.tier().is_about_to_evict());
            // The roster is read about once for each round of all peers.
            let rounds = u32::try_from(listed / ASKED_MAX + 1).unwrap_or(u32::MAX);
            listed = self.ask(&arenas, ASK_PAUSE * rounds).await;
            self.tiers.arenas.stirred.notify_one();
            sleep(ASK_PAUSE).await;
        }
    }

    /// A value of the Redis port may differ from what a peer has under its hash.
    fn lodging_arenas(&self) -> Vec<Arc<Arena>> {
        let mut arenas = self.tiers.arenas.all();
        arenas.retain(|arena| !weft_values::is_of_values(arena.contract()));
        arenas
    }

    /// Asks some peers of a roster of at most this age for their vacancies. Returns how many peers there are.
    async fn ask(&self, arenas: &[Arc<Arena>], roster_age: Duration) -> usize {
        let listed = self.others.list(roster_age).await;
        let contracts: Vec<_> = arenas.iter().map(|arena| arena.contract().id()).collect();
        let due = self.lenders.lock().due_for_asking(&listed, &contracts);
        let asked = due.iter().take(ASKED_MAX).filter_map(|(node, contract)| {
            let arena = arenas.iter().find(|arena| arena.contract().id() == *contract)?;
            Some(self.call(node, arena, &[], 0))
        });
        join_all(asked).await;
        listed.len()
    }

    /// Lodges blocks, as far as lenders take them.
    async fn lodge(&self, arena: &Arena, blocks: &[Candidate]) {
        let run = usize::try_from(RUN_BYTES / arena.region().geometry().block_bytes).unwrap_or(usize::MAX);
        let run = run.clamp(1, Lodge::BLOCKS_MAX);
        for round in blocks.chunks(run * LANES) {
            let lenders = self.lenders.lock().of(arena.contract().id());
            let Some(clears) = self.clears.digest_of_memory().filter(|_| !lenders.is_empty()) else { return };
            let begun = Instant::now();
            let served = self.metrics.served_blocks.get();
            let runs = round.chunks(run).zip(lenders.iter().cycle());
            let answers = join_all(runs.map(|(run, lender)| self.lodge_run(lender, arena, run, clears))).await;
            let fetched: u64 = answers.iter().flatten().map(|answer| u64::from(answer.fetched)).sum();
            let has_served_others = self.metrics.served_blocks.get() - served > fetched;
            if has_served_others || answers.iter().flatten().any(|answer| answer.was_fetching) {
                sleep(begun.elapsed() * YIELDS).await;
            }
        }
    }

    async fn lodge_run(
        &self,
        lender: &NodeSpec,
        arena: &Arena,
        run: &[Candidate],
        clears: u64,
    ) -> Option<LodgeResponse> {
        let blocks: Vec<_> = run.iter().map(|candidate| candidate.block).collect();
        arena.tier().note_lodged(&blocks, true);
        let answer = self.call(lender, arena, run, clears).await;
        let counts = &self.metrics.lodgings;
        let (missing, counter) = match &answer {
            Some(answer) => {
                (answer.missing.iter().filter_map(|at| blocks.get(*at as usize)).copied().collect(), &counts.refused)
            }
            None => (blocks, &counts.failed),
        };
        counter.inc_by(missing.len() as u64);
        counts.taken.inc_by(run.len().saturating_sub(missing.len()) as u64);
        arena.tier().note_lodged(&missing, false);
        if !missing.is_empty() {
            self.tiers.arenas.stirred.notify_one();
        }
        answer
    }

    /// Calls a peer, and records its vacancy.
    async fn call(&self, node: &NodeSpec, arena: &Arena, run: &[Candidate], clears: u64) -> Option<LodgeResponse> {
        let blocks = run.iter().map(|candidate| (candidate.block, candidate.owner)).collect();
        let request = LodgeRequest { contract: arena.contract().clone(), blocks, bulk: self.bulk, clears };
        let answer = self.others.call::<Lodge>(node, &request, Lodge::WITHIN).await;
        let contract = arena.contract().id();
        let mut lenders = self.lenders.lock();
        match &answer {
            Ok(answer) => {
                let has_taken_none = !run.is_empty() && answer.missing.len() >= run.len();
                lenders.record(node, contract, answer.vacancy, if has_taken_none { BUSY_REST } else { Duration::ZERO });
            }
            Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::Overloaded => {
                lenders.rest(&node.id, contract, BUSY_REST);
            }
            Err(error) => {
                tracing::debug!(%error, peer = %node.id, "a peer lends no memory");
                lenders.record(node, contract, Vacancy::None, Duration::ZERO);
            }
        }
        answer.ok()
    }
}
