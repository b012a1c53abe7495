//! Replays a workload against one tier.

use std::time::{Duration, Instant};

use weft_policy::Pauses;
use weft_route_sim::{Request, Workload};
use weft_store::{EvictionPolicy, HitYield, HostTier, Lru, Reservation};
use weft_types::{BlockHash, Checksum};

use super::s3_fifo::S3Fifo;
use crate::bench::engine;

/// Policies that are compared: LRU over single blocks, which evicts a chain's front first; LRU over chains, which nodes
/// used earlier; S3-FIFO, a scan-resistant policy that others use; the policy of nodes; and the same if routers tell the
/// node which sessions wait for a tool.
pub(super) const NAMES: [&str; 5] = ["lru by block", "lru", "s3-fifo", "weft", "weft, told"];
/// Position of the policy of nodes.
pub(super) const OURS: usize = 3;

/// Share of prompt tokens found in a tier with the policy `name`.
pub(super) fn hit_rate(name: &str, workload: &Workload, slots: u32) -> f64 {
    let policy: Box<dyn EvictionPolicy> = match name {
        "s3-fifo" => Box::new(S3Fifo::new(slots)),
        "weft" | "weft, told" => Box::new(HitYield::new(slots)),
        _ => Box::new(Lru::new(slots)),
    };
    let mut tier = HostTier::new(slots, policy);
    tier.set_ready(slots);
    let hashes: Vec<_> = (0..workload.blocks as u64).map(engine::block).collect();
    let mut router = (name == "weft, told").then(Router::new);
    let mut hit = 0;
    let mut all = 0;
    for request in &workload.requests {
        let chain: Vec<_> = request.blocks.iter().map(|block| hashes[*block as usize]).collect();
        let reusable = workload.reusable(request).len();
        hit += replay_one(&mut tier, &chain, reusable) as u64 * u64::from(workload.block_tokens);
        all += u64::from(request.input_tokens);
        if name == "lru by block" {
            for block in &chain {
                tier.touch(&[*block]);
            }
        }
        if let Some(router) = &mut router {
            router.tell(&mut tier, request, &chain);
        }
        // There is no directory to report the changes to.
        tier.changes().take();
    }
    hit as f64 / f64::max(all as f64, 1.0)
}

/// What a router knows of sessions, which it tells the node.
struct Router {
    pauses: Pauses,
    /// The instant that stands for the beginning.
    origin: Instant,
}

impl Router {
    fn new() -> Self {
        Self { pauses: Pauses::default(), origin: Instant::now() }
    }

    /// A request has come and was answered.
    fn tell(&mut self, tier: &mut HostTier, request: &Request, chain: &[BlockHash]) {
        let now = self.origin + Duration::from_secs_f64(request.after_s);
        self.pauses.goes_on(now, chain.iter().map(BlockHash::name));
        let end = chain.last().filter(|_| request.calls_tool);
        if end.is_some_and(|end| self.pauses.begins(now, end.name(), 0).is_some()) {
            tier.expect(&chain.iter().map(BlockHash::index_key).collect::<Vec<_>>());
        }
    }
}

/// Replays one request as an engine makes it. Returns how many blocks it found.
fn replay_one(tier: &mut HostTier, chain: &[BlockHash], reusable: usize) -> usize {
    let run = tier.pin_leading(&chain[..reusable]);
    let mut granted = Vec::new();
    let mut here = run.len();
    for block in &chain[run.len()..] {
        match tier.reserve(block) {
            Reservation::Granted(slot) => granted.push(slot),
            Reservation::Present | Reservation::Pending => {}
            Reservation::Full => break,
        }
        here += 1;
    }
    for slot in granted.iter().rev() {
        tier.commit(*slot, Checksum::from_u64(0)).expect("it was granted just now");
    }
    for pinned in &run {
        tier.unpin(pinned.slot).expect("it was pinned just now");
    }
    tier.touch(&chain[..here]);
    run.len()
}
