//! One flight from peers, which runs several streams. Each stream fetches one share after another, and asks the
//! directory who has it by now: before each share in a crowd, and else before the second, third, fifth, ninth and so on.
//! Only for the first share may the peers come from a router's hint. If a peer fails or falls silent, the stream continues
//! with the next.
//!
//! The directory names only peers that have the first block asked for. A prefix that is spread over several nodes is
//! therefore fetched in parts: each as far as some peer has it, and then the next from whoever has that.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join};
use parking_lot::Mutex;
use tokio::time::Instant;
use weft_metadata_client::MetadataError;
use weft_store::{Arena, ReservedSlot};
use weft_transport::{FetchRequest, Target};
use weft_types::{BlockHash, IndexKey, NodeId, Owner, Role, Tier};

use super::flights::Flight;
use super::pace::Measurement;
use super::shares::Shares;
use super::sink::ArenaSink;
use super::{Fetcher, Remote, absent, arbiter, leads};
use crate::directory::PeerHolder;

/// Time without data after which a stream leaves a peer if another has the blocks: 200 ms, more than a lost packet
/// takes to be sent again, or a disk to answer. A peer that was given less time may be healthy.
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(200);

/// Destination of the blocks of a flight.
#[derive(Clone, Copy)]
pub(super) struct Landing<'a> {
    pub(super) arena: &'a Arc<Arena>,
    pub(super) flight: &'a Arc<Flight>,
    /// Owner of the blocks.
    pub(super) owner: Owner,
    pub(super) deadline: Instant,
}

impl Landing<'_> {
    fn goes_on(&self) -> bool {
        self.flight.goes_on(self.deadline)
    }

    fn block_bytes(&self) -> u64 {
        self.arena.region().geometry().block_bytes
    }
}

/// What is known of the holders of a span before the directory is asked.
#[derive(Debug, Default)]
pub(super) struct Clues {
    /// Peers that are expected to have all of it.
    pub(super) hinted: Vec<(NodeId, SocketAddr)>,
    /// Landmarks of the blocks before it.
    pub(super) trail: Vec<IndexKey>,
    /// Those blocks, unless an earlier flight has told its peers that this host has them.
    pub(super) front: Vec<IndexKey>,
}

/// State that the streams of a flight share while they fetch one part of it.
struct Plan<'a> {
    remote: &'a Remote,
    landing: Landing<'a>,
    span: &'a [BlockHash],
    /// Peers that had leading blocks of the span before the first share. Each stream fetches its first share from them.
    holders: Vec<PeerHolder>,
    /// Lowest number of copies of leading blocks, over all holders together, that a lookup of the whole span has shown.
    held: AtomicUsize,
    shares: Mutex<Shares>,
    /// Whether other nodes are fetching the same blocks.
    crowded: AtomicBool,
    /// Blocks that have landed.
    landed: AtomicUsize,
}

impl Fetcher {
    /// Runs a flight for the `wanted` positions of `span`. It begins with the `hinted` peers, or without any, with
    /// those that the directory names. Ends at the first block that no peer has, or that did not arrive.
    pub(super) async fn run_flight(
        &self,
        remote: &Remote,
        landing: Landing<'_>,
        mut span: &[BlockHash],
        mut wanted: Vec<usize>,
        computing: Option<Duration>,
        Clues { hinted, mut trail, mut front }: Clues,
    ) {
        let _lull = remote.gather.lull();
        let mut holders = if hinted.is_empty() {
            self.find_holders(remote, &trail, span, landing.deadline).await
        } else {
            hinted.into_iter().map(|(node, bulk)| PeerHolder::hinted(node, bulk, span.len())).collect()
        };
        while let Some(best) = remote.peers.best(&mut holders.clone(), &wanted) {
            let later = wanted.split_off(wanted.partition_point(|at| *at < best.blocks));
            let next = later.first().copied().unwrap_or(span.len());
            let (part, rest) = span.split_at(next);
            // Often nobody has the rest. Asking meanwhile means that no load has to wait for that answer.
            let arriving = async {
                let all_fetched = self
                    .fetch_part(remote, landing, (std::mem::take(&mut front), part), wanted.clone(), computing, holders)
                    .await;
                let missing = absent(landing.arena, part, |at| wanted.binary_search(&at).is_ok());
                if all_fetched && missing.is_empty() { Ok(()) } else { Err(()) }
            };
            trail = leads::trail(&trail, part);
            let naming = async { Ok(self.find_holders(remote, &trail, rest, landing.deadline).await) };
            let Ok(((), named)) = try_join(arriving, naming).await else { return };
            (span, holders) = (rest, named);
            wanted = later.into_iter().map(|at| at - next).collect();
        }
    }

    /// Fetches the `wanted` positions of `span`, beginning with these holders. Returns `false` if some are left to the
    /// engine, which then computes all that follow, too.
    async fn fetch_part(
        &self,
        remote: &Remote,
        landing: Landing<'_>,
        (mut front, span): (Vec<IndexKey>, &[BlockHash]),
        wanted: Vec<usize>,
        computing: Option<Duration>,
        holders: Vec<PeerHolder>,
    ) -> bool {
        // There may be more holders than the hinted ones, so the first lookup sets the baseline.
        let is_hinted = holders.iter().any(|holder| holder.is_hinted);
        let held = AtomicUsize::new(if is_hinted { usize::MAX } else { count_held(&holders) });
        let peers = remote.peers.sources(holders.clone(), &wanted);
        let sources = vec![peers.clone(); remote.bulk.streams()].concat();
        let (wanted, computed) = self.worth(remote, landing, &sources, (span.len(), wanted), computing);
        // Loads do not wait for these, although a probe may fetch some.
        for at in &computed {
            landing.flight.miss(&span[*at]);
        }
        // Over a link that is too slow, a copy here is of no use to the peer.
        if !computed.is_empty() {
            front.clear();
        }
        let blocks = wanted.iter().map(|at| span[*at].index_key()).collect();
        self.prepare(remote, landing.arena, &peers, (front, blocks), landing.deadline).await;
        let streams = sources.len();
        let shares = Mutex::new(Shares::new(wanted.clone(), streams, self.share_bytes, landing.block_bytes()));
        let plan = Plan { remote, landing, span, holders, held, shares, crowded: false.into(), landed: 0.into() };
        let began = Instant::now();
        join_all((0..streams).map(|_| self.bring_shares(&plan))).await;
        self.take_over(remote, landing.arena, &plan.holders, span, &wanted);
        let bytes = plan.landed.into_inner() as u64 * landing.block_bytes();
        // Less is mostly a round trip, and uses one stream.
        if bytes >= self.share_bytes[0] {
            let whole = Measurement { start: Duration::ZERO, took: began.elapsed(), bytes };
            remote.pace.lock().observe(whole, Instant::now());
        }
        computed.is_empty()
    }

    /// One stream: fetches shares until nothing is left, or no peer has the next block.
    async fn bring_shares(&self, plan: &Plan<'_>) {
        let mut holders = plan.holders.clone();
        let mut brought = 0_usize;
        while plan.landing.goes_on() && !plan.shares.lock().are_taken() {
            // This lookup also shows whether other nodes want the same blocks, so it precedes the choice of a share.
            if brought.is_power_of_two() && !plan.crowded.load(Ordering::Relaxed) {
                holders = self.holders_by_now(plan, 0).await;
            }
            let dice = plan.crowded.load(Ordering::Relaxed).then(rand::random::<f64>);
            let share = plan.shares.lock().take(dice);
            let Some(&first) = share.first() else { return };
            if dice.is_some() {
                holders = self.holders_by_now(plan, first).await;
            }
            let is_whole = self.bring(plan, share, holders.clone()).await;
            brought += 1;
            if dice.is_some() {
                // The others can fetch this share from here once it is listed.
                plan.remote.gather.hurry();
            }
            // Blocks after a gap are of no use yet. But a random share leaves blocks before it, which may still be
            // available.
            if !is_whole && dice.is_none() {
                return;
            }
        }
    }

    /// Current holders of the blocks from position `from` on. If there are more copies of the leading blocks than
    /// before, other nodes are fetching them too.
    async fn holders_by_now(&self, plan: &Plan<'_>, from: usize) -> Vec<PeerHolder> {
        let mut holders = self.holders(plan.remote, &plan.span[from..], plan.landing.deadline).await;
        if holders.is_empty() {
            // The directory may be unavailable.
            return plan.holders.clone();
        }
        let held = count_held(&holders);
        if from == 0 && plan.held.fetch_min(held, Ordering::Relaxed) < held {
            plan.crowded.store(true, Ordering::Relaxed);
        }
        for holder in &mut holders {
            holder.blocks += from;
            holder.in_memory += from;
        }
        // The directory has only the landmarks of a peer that was asked.
        for asked in plan.holders.iter().filter(|holder| holder.was_asked) {
            holders.retain(|holder| holder.node != asked.node || holder.blocks > asked.blocks);
            if holders.iter().all(|holder| holder.node != asked.node) {
                holders.push(asked.clone());
            }
        }
        holders
    }

    /// Fetches a share, trying one holder after another. Returns whether all of it arrived.
    async fn bring(&self, plan: &Plan<'_>, mut share: Vec<usize>, mut holders: Vec<PeerHolder>) -> bool {
        let remote = plan.remote;
        let landing = plan.landing;
        // A peer that was left for another one. If that has failed too meanwhile, this node's own link may be the cause,
        // and the peer gets as much time as if it were the only holder.
        let mut left = None;
        while landing.goes_on()
            && !share.is_empty()
            && let Some(holder) = remote.peers.best(&mut holders, &share).or_else(|| left.take())
        {
            // `best` does not return peers that just failed.
            let replaceable = remote.peers.best(&mut holders.clone(), &share).is_some();
            let within = share.partition_point(|at| *at < holder.blocks);
            let blocks: Vec<_> = share[..within].iter().map(|at| plan.span[*at]).collect();
            let reserved = landing.arena.reserve(landing.owner, &blocks);
            let landed = self.stream(remote, landing, &holder, &blocks, reserved, replaceable).await;
            plan.landed.fetch_add(landed.len(), Ordering::Relaxed);
            // A block that landed and is gone again was cleared in the meantime, and must not be fetched again.
            let missing = absent(landing.arena, &blocks, |at| !landed.contains(&blocks[at]));
            share = missing.into_iter().chain(within..share.len()).map(|at| share[at]).collect();
            left = (replaceable && !remote.peers.allows(&holder.node)).then_some(holder);
        }
        // Loads that wait for one of these need not wait for the rest of the flight.
        for at in &share {
            landing.flight.miss(&plan.span[*at]);
        }
        share.is_empty()
    }

    /// Splits the wanted positions among so many `blocks` into those to fetch, and those that the engine is expected to compute sooner. If a
    /// probe is due, some are in both.
    fn worth(
        &self,
        remote: &Remote,
        landing: Landing<'_>,
        sources: &[PeerHolder],
        (blocks, mut wanted): (usize, Vec<usize>),
        computing: Option<Duration>,
    ) -> (Vec<usize>, Vec<usize>) {
        let reach = sources.iter().map(|holder| holder.blocks).max().unwrap_or(0);
        let usable = wanted.split_off(wanted.partition_point(|at| *at < reach)).first().copied().unwrap_or(blocks);
        let Some(computing) = computing else { return (wanted, Vec::new()) };
        let now = Instant::now();
        let tiers = |holder: &PeerHolder| [Tier::Host, Tier::Disk].map(|tier| remote.peers.pace(&holder.node, tier));
        let measured: Vec<_> = sources.iter().map(|holder| (holder, tiers(holder))).collect();
        // Speeds of the tiers that have the block at this position.
        let paces = |at: usize| {
            let having = measured.iter().filter(move |(holder, _)| at < holder.blocks);
            having.map(move |(holder, [memory, disk])| if at < holder.in_memory { memory } else { disk })
        };
        let start = paces(0).map(|pace| pace.start(now)).min().unwrap_or_default();
        let mut next = wanted.iter().peekable();
        let bring = (0..usable).map(|at| match next.next_if_eq(&&at) {
            Some(_) => {
                let together: f64 = paces(at).map(|pace| pace.bytes_per_s(now)).sum();
                Duration::from_secs_f64(landing.block_bytes() as f64 / together)
            }
            // Here, or in flight already.
            None => Duration::ZERO,
        });
        let worth = arbiter::worth(start, bring, computing);
        let computed = wanted.split_off(wanted.partition_point(|at| *at < worth));
        self.metrics.decisions.fetch.inc_by(wanted.len() as u64);
        self.metrics.decisions.compute.inc_by(computed.len() as u64);
        wanted.extend(remote.peers.probe(sources, &computed, now));
        (wanted, computed)
    }

    /// Peers that have leading blocks of the span, according to the directory.
    async fn holders(&self, remote: &Remote, span: &[BlockHash], deadline: Instant) -> Vec<PeerHolder> {
        if span.is_empty() {
            return Vec::new();
        }
        let keys: Vec<_> = span.iter().map(BlockHash::index_key).collect();
        self.ask_directory(remote, deadline, |patience| remote.directory.holders(&keys, patience)).await
    }

    /// Asks the directory, unless it has just failed. Without an answer, the result is empty.
    pub(super) async fn ask_directory<T: Default, F: Future<Output = Result<T, MetadataError>>>(
        &self,
        remote: &Remote,
        deadline: Instant,
        ask: impl FnOnce(Duration) -> F,
    ) -> T {
        if !remote.peers.directory_allows() {
            return T::default();
        }
        let patience = self.timeouts.lookup.min(deadline.saturating_duration_since(Instant::now()));
        let error = match ask(patience).await {
            Ok(answer) => {
                remote.peers.directory_answered();
                return answer;
            }
            Err(error) => error,
        };
        self.metrics.fetch_failures.lookup.inc();
        let fair = self.timeouts.lookup;
        let given = if matches!(error, MetadataError::Unavailable { .. }) { patience } else { fair };
        if remote.peers.record_directory_timeout(given, fair) {
            tracing::warn!(%error, "cannot look up the holders of a prefix in the directory: not fetching for a while");
        }
        T::default()
    }

    /// Fetches the blocks that have a slot from one peer, and returns those that landed. If the peer is `replaceable`,
    /// the fetch ends when it falls silent.
    pub(super) async fn stream(
        &self,
        remote: &Remote,
        landing: Landing<'_>,
        holder: &PeerHolder,
        blocks: &[BlockHash],
        reserved: Vec<Option<ReservedSlot>>,
        replaceable: bool,
    ) -> HashSet<BlockHash> {
        if reserved.len() < blocks.len() {
            self.metrics.fetch_failures.space.inc();
        }
        // A block without a slot has arrived, or is in flight from another source, since it was claimed.
        let (asked, slots): (Vec<_>, Vec<_>) =
            blocks.iter().zip(reserved).filter_map(|(block, slot)| slot.map(|slot| (*block, Some(slot)))).unzip();
        if asked.is_empty() {
            return HashSet::new();
        }
        let count = asked.len();
        let block_bytes = landing.block_bytes();
        let silence_max = if replaceable { self.silence_max } else { self.timeouts.stall };
        landing.arena.tier().note_fetch(&asked);
        let request = FetchRequest { blocks: asked.clone(), block_bytes, silence_max };
        let target = Target { addr: holder.bulk, role: Role::Node, name: Some(holder.node.name().clone()) };
        let (sink, stats) = ArenaSink::new(asked, slots, Arc::clone(landing.flight), self.metrics.clone());
        let patience = landing.deadline.saturating_duration_since(Instant::now());
        let timer = self.metrics.fetch_seconds.start_timer();
        let _under_way = remote.peers.under_way(&holder.node);
        let outcome = remote.bulk.fetch(target, request, Box::new(sink), patience).await;
        timer.observe_duration();
        let landed = stats.take_landed();
        self.metrics.fetched_blocks.inc_by(landed.len() as u64);
        self.metrics.fetched_bytes.inc_by(landed.len() as u64 * block_bytes);
        let corrupt = stats.corrupt();
        if corrupt > 0 && remote.peers.corrupt.is_due() {
            tracing::error!(
                peer = %holder.node, addr = %holder.bulk, blocks = corrupt,
                "a peer sent corrupt blocks: they are dropped. Further cases within a minute are only counted in the \
                 metrics"
            );
        }
        let now = Instant::now();
        if let Some(seen) = stats.seen(now) {
            remote.peers.measured(holder, seen, now);
        }
        match outcome {
            Ok(_) => remote.peers.succeeded(&holder.node),
            Err(error) => {
                self.metrics.fetch_failures.peer.inc();
                tracing::debug!(%error, peer = %holder.node, asked = count, landed = landed.len(), "a fetch from a peer failed");
                // A peer that was still delivering at our own deadline is slow, not dead.
                let given = if now < landing.deadline { self.silence_max } else { patience };
                if (landed.is_empty() || now < landing.deadline)
                    && remote.peers.record_timeout(&holder.node, given, self.silence_max)
                {
                    tracing::warn!(
                        %error, peer = %holder.node, addr = %holder.bulk,
                        "fetches from a peer fail, so it is not used for a while: check that it is running, and that \
                         firewalls allow TCP or UDP to it"
                    );
                }
            }
        }
        landed
    }
}

/// Total number of blocks that these peers have, counting every copy.
fn count_held(holders: &[PeerHolder]) -> usize {
    holders.iter().map(|holder| holder.blocks).sum()
}
