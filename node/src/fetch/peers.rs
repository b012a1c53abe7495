//! Chooses the peer to fetch from: among those that have all of the blocks and did not just fail, the one that is
//! expected to finish first. Blocks that many nodes want therefore come from any node that has them by now, and their
//! first holder does not become the bottleneck.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use weft_service::log_limit::OnceAMinute;
use weft_types::{NodeId, Tier};

use super::arbiter;
use super::pace::{Measurement, Pace};
use crate::breaker::Breaker;
use crate::directory::PeerHolder;

/// Peers that one flight uses: 3. If these do not fill the link, more do not either.
const SOURCES_MAX: usize = 3;

/// Speed assumed for a peer without measurements, so that it is tried first: 1 TB/s, which no peer reaches.
const UNKNOWN: f64 = 1e12;

/// Number of peers above which those without relevant state are forgotten: 1,024, more than most fleets have.
const KNOWN_MAX: usize = 1_024;

/// State of the peers and of the directory. Above [`KNOWN_MAX`], the table keeps only peers that are in use, that
/// failed last time, or that were measured within the last half minute.
#[derive(Debug)]
pub(crate) struct Peers {
    pause: Duration,
    directory: Mutex<Breaker>,
    peers: Mutex<HashMap<NodeId, State>>,
    /// Rate limit for log lines about corrupt blocks.
    pub(crate) corrupt: OnceAMinute,
}

#[derive(Debug, Default)]
struct State {
    breaker: Breaker,
    in_flight: usize,
    /// Speed of each tier: a peer that is fast from memory may have a slow disk.
    paces: HashMap<Tier, Pace>,
}

/// Guard that counts a fetch from a peer as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct UnderWay<'a> {
    peers: &'a Peers,
    node: NodeId,
}

impl Peers {
    /// No state yet. The first pause after a failure is `pause`.
    pub(crate) fn new(pause: Duration) -> Self {
        Self { pause, directory: Mutex::default(), peers: Mutex::default(), corrupt: OnceAMinute::default() }
    }

    /// The peers that a flight for these positions uses, best first.
    pub(crate) fn sources(&self, mut holders: Vec<PeerHolder>, wanted: &[usize]) -> Vec<PeerHolder> {
        std::iter::from_fn(|| self.best(&mut holders, wanted)).take(SOURCES_MAX).collect()
    }

    /// Removes the best peer for these positions from the list, and returns it without the blocks after the last one.
    /// Peers that have more of the positions come first; among equals, the one that is expected to finish first, judged
    /// by its speed and by how many fetches of this node it is serving. A random factor of up to two keeps nodes from
    /// all choosing the same peer. `None` if no peer has the first position, or all that have it failed a moment ago.
    pub(crate) fn best(&self, holders: &mut Vec<PeerHolder>, wanted: &[usize]) -> Option<PeerHolder> {
        let first = *wanted.first()?;
        let last = *wanted.last()?;
        let now = Instant::now();
        let peers = self.peers.lock();
        let mut rated = Vec::new();
        for (position, holder) in holders.iter().enumerate() {
            if holder.blocks <= first {
                continue;
            }
            let blocks = holder.blocks.min(last + 1);
            let rate = match peers.get(&holder.node) {
                Some(state) if !state.breaker.allows(now) => continue,
                Some(state) => {
                    let bytes_per_s = state.pace(holder.tier(blocks)).bytes_per_s(now);
                    bytes_per_s.min(UNKNOWN) / (state.in_flight + 1) as f64
                }
                None => UNKNOWN,
            };
            rated.push((position, blocks, rate * (1.0 + rand::random::<f64>())));
        }
        let rated = rated.into_iter();
        let (best, blocks, _) = rated.max_by(|one, other| one.1.cmp(&other.1).then(one.2.total_cmp(&other.2)))?;
        Some(PeerHolder { blocks, ..holders.swap_remove(best) })
    }

    /// Measured speed of a peer's tier.
    pub(crate) fn pace(&self, node: &NodeId, tier: Tier) -> Pace {
        self.peers.lock().get(node).map(|state| state.pace(tier)).unwrap_or_default()
    }

    /// Begins a probe of some of these peers if one is due; see [`Pace::probe`]. Returns the positions to fetch for it.
    /// They are among those left to compute (`computed`), which begin with a block of the tier that is too slow.
    pub(crate) fn probe<'a>(&self, holders: &[PeerHolder], computed: &'a [usize], now: Instant) -> &'a [usize] {
        let Some(&slow) = computed.first() else { return &[] };
        let mut peers = self.peers.lock();
        let ends = holders.iter().filter(|holder| slow < holder.blocks).filter_map(|holder| {
            let tier = holder.tier(slow + 1);
            let is_due = peers.get_mut(&holder.node)?.paces.get_mut(&tier)?.probe(now);
            is_due.then_some(if tier == Tier::Host { holder.in_memory } else { holder.blocks })
        });
        // `min` visits all of them: each may be asked, so each that is due has to be marked as probed. Blocks after the
        // end of the tier would show the speed of another one.
        let end = ends.min().unwrap_or(0);
        arbiter::probed(&computed[..computed.partition_point(|at| *at < end)])
    }

    /// Adds a measurement of a peer's speed. It counts for the slowest tier that the peer's blocks are read from. If a
    /// router named the peer, that tier is unknown, and nothing is recorded.
    pub(crate) fn measured(&self, holder: &PeerHolder, seen: Measurement, now: Instant) {
        if holder.is_hinted {
            return;
        }
        let tier = holder.tier(holder.blocks);
        self.change(&holder.node, |state| state.paces.entry(tier).or_default().observe(seen, now));
    }

    /// Counts a fetch from a peer as in flight until the guard is dropped.
    pub(crate) fn under_way(&self, node: &NodeId) -> UnderWay<'_> {
        self.change(node, |state| state.in_flight += 1);
        UnderWay { peers: self, node: node.clone() }
    }

    /// Whether a peer may be called: it did not just fail.
    pub(crate) fn allows(&self, node: &NodeId) -> bool {
        self.peers.lock().get(node).is_none_or(|state| state.breaker.allows(Instant::now()))
    }

    /// Records a successful fetch.
    pub(crate) fn succeeded(&self, node: &NodeId) {
        self.change(node, |state| state.breaker.succeeded());
    }

    /// Records that a peer did not deliver within the time `given`; see [`Breaker::record_timeout`].
    pub(crate) fn record_timeout(&self, node: &NodeId, given: Duration, fair: Duration) -> bool {
        self.change(node, |state| state.breaker.record_timeout(Instant::now(), self.pause, given, fair))
    }

    /// Whether the directory may be asked now.
    pub(crate) fn directory_allows(&self) -> bool {
        self.directory.lock().allows(Instant::now())
    }

    /// Records an answer of the directory.
    pub(crate) fn directory_answered(&self) {
        self.directory.lock().succeeded();
    }

    /// Records that the directory did not answer within the time `given`; see [`Breaker::record_timeout`].
    pub(crate) fn record_directory_timeout(&self, given: Duration, fair: Duration) -> bool {
        self.directory.lock().record_timeout(Instant::now(), self.pause, given, fair)
    }

    fn change<T>(&self, node: &NodeId, change: impl FnOnce(&mut State) -> T) -> T {
        let mut peers = self.peers.lock();
        let state = peers.entry(node.clone()).or_default();
        let changed = change(state);
        if peers.len() > KNOWN_MAX {
            let now = Instant::now();
            let is_measured = |state: &State| state.paces.values().any(|pace| pace.counts(now));
            peers.retain(|_, state| state.in_flight > 0 || !state.breaker.is_untouched() || is_measured(state));
        }
        changed
    }
}

impl State {
    fn pace(&self, tier: Tier) -> Pace {
        self.paces.get(&tier).copied().unwrap_or_default()
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.peers.change(&self.node, |state| state.in_flight -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(node: &str, blocks: usize) -> PeerHolder {
        PeerHolder::new(node.parse().unwrap(), "127.0.0.1:1".parse().unwrap(), blocks)
    }

    #[test]
    fn peers_are_chosen_by_blocks_then_load_and_not_after_a_failure() {
        let peers = Peers::new(Duration::from_secs(60));
        let all = || vec![holder("a", 3), holder("b", 5), holder("c", 9), holder("d", 1)];
        let under_way = peers.under_way(&"c".parse().unwrap());
        assert_eq!(peers.best(&mut all(), &[1, 4]), Some(holder("b", 5)));
        assert!(peers.record_timeout(&"b".parse().unwrap(), Duration::ZERO, Duration::ZERO));
        let mut holders = all();
        assert_eq!(peers.best(&mut holders, &[1, 4]), Some(PeerHolder { blocks: 5, ..holder("c", 9) }));
        assert_eq!(peers.best(&mut holders, &[1, 4]), Some(holder("a", 3)));
        assert_eq!(peers.best(&mut holders, &[1, 4]), None, "b failed, and d has none of it");
        drop(under_way);
        peers.succeeded(&"b".parse().unwrap());
        assert_eq!(peers.sources(all(), &[0, 4]).len(), 3);
    }

    #[test]
    fn slow_peers_come_last_and_idle_ones_are_forgotten() {
        let peers = Peers::new(Duration::from_secs(60));
        let now = Instant::now();
        for (node, bytes) in [("a", 9_000_000), ("b", 1_000_000)] {
            let seen = Measurement { start: Duration::ZERO, took: Duration::from_secs(1), bytes };
            peers.measured(&holder(node, 1), seen, now);
        }
        let all = [holder("new", 5), holder("a", 5), holder("b", 5)];
        assert_eq!(peers.sources(all.iter().rev().cloned().collect(), &[0, 4]), all);
        let all = [holder("b", 6), holder("a", 5)];
        assert_eq!(peers.sources(all.to_vec(), &[0, 5]), all, "only b has the last one");
        for number in 0..=KNOWN_MAX {
            peers.succeeded(&format!("n{number}").parse().unwrap());
        }
        assert!(peers.peers.lock().len() < KNOWN_MAX);
    }
}
