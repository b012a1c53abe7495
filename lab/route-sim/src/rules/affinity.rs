//! Rules that send a prefix to the replica that had it before.

use super::least;
use crate::{Choice, Peer, Rule, View};

/// The replica that holds most of the prompt. Ties are broken by `dice`.
#[derive(Debug)]
pub(super) struct LongestPrefix;

impl Rule for LongestPrefix {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let key = |replica: usize| -(view.engines[replica].local_blocks as f64);
        Choice { replica: least(view.usable(), dice, key), peer: Peer::IfFaster, turn: 0 }
    }
}

/// A hash of the first two blocks, with bounded load: replicas with more than 1.25 times the mean load are skipped.
#[derive(Debug)]
pub(super) struct PrefixHash;

impl PrefixHash {
    const BLOCKS: usize = 2;
    const LOAD_MAX: f64 = 1.25;
}

impl Rule for PrefixHash {
    fn route(&mut self, view: &View<'_>, _dice: u64) -> Choice {
        let usable: Vec<usize> = view.usable().collect();
        let count = usable.len();
        let seed = view.number as u64;
        let blocks = view.request.blocks.iter().take(Self::BLOCKS).map(|block| u64::from(*block));
        // A prompt without a full block has no prefix to keep.
        let hash = blocks.reduce(|hash, block| mix(hash ^ mix(block))).map_or(mix(seed), mix);
        let in_flight: u32 = usable.iter().map(|replica| view.engines[*replica].in_flight).sum();
        let most = (f64::from(in_flight + 1) / count as f64 * Self::LOAD_MAX).ceil();
        let ring = (0..count).map(|step| usable[(hash as usize % count + step) % count]);
        let free = |replica: &usize| f64::from(view.engines[*replica].in_flight) < most;
        let replica = ring.clone().find(free).or_else(|| ring.clone().next()).unwrap_or(0);
        Choice { replica, peer: Peer::IfFaster, turn: 0 }
    }
}

/// Final steps of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// `cache_aware` of SGLang's router, with the defaults of its launcher. vLLM's router, a fork of it, has the same rule and
/// defaults. It has a tree of the prompts that each replica
/// was sent, which is never corrected. Affinity is ignored while the replicas' requests in flight differ by more than
/// 64 and by more than half.
#[derive(Debug)]
pub(super) struct Sglang {
    /// For each block, the replica that last got it.
    last: Vec<Option<u8>>,
}

impl Sglang {
    const MATCH_MIN: f64 = 0.3;
    const UNBALANCED_BY: u32 = 64;
    const UNBALANCED_TIMES: f64 = 1.5;

    pub(super) fn new(blocks: usize) -> Self {
        Self { last: vec![None; blocks] }
    }
}

impl Rule for Sglang {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let in_flight = |replica: usize| view.engines[replica].in_flight;
        let loads = view.usable().map(in_flight);
        let least_load = loads.clone().min().unwrap_or(0);
        let most = loads.max().unwrap_or(0);
        let unbalanced =
            most - least_load > Self::UNBALANCED_BY && f64::from(most) > Self::UNBALANCED_TIMES * f64::from(least_load);
        let owners = view.request.blocks.iter().map_while(|block| self.last[*block as usize]);
        let (matched, owner) = owners.fold((0_u32, None), |(matched, _), owner| (matched + 1, Some(owner)));
        let share = f64::from(matched * view.block_tokens) / f64::from(view.request.input_tokens);
        let replica = match owner {
            Some(owner) if share > Self::MATCH_MIN && !unbalanced && view.engines[usize::from(owner)].serves => {
                usize::from(owner)
            }
            _ => least(view.usable(), dice, |replica| f64::from(in_flight(replica))),
        };
        for block in view.request.blocks.iter() {
            self.last[*block as usize] = u8::try_from(replica).ok();
        }
        Choice { replica, peer: Peer::IfFaster, turn: 0 }
    }
}
