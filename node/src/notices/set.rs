//! The notices themselves: sets that only grow, less their oldest members. So nodes that have got the same notices, in any
//! order, have the same sets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use weft_types::codec::{self, DecodeError};
use weft_types::{BlockHash, Checksum, ContractId, EndpointId, Incarnation, IndexKey, NodeId};

use crate::checked_form::CheckedForm;

/// Most mismatches, matches, doubted and condemned blocks, clears, and blocks of these. Together they fit into a message.
const MISMATCHES_MAX: usize = 1024;
const MATCHES_MAX: usize = 4096;
const DOUBTED_MAX: usize = 32_768;
const CONDEMNED_MAX: usize = 16_384;
const CLEARS_MAX: usize = 256;
const CLEARED_MAX: usize = 65_536;

const FORM: CheckedForm = CheckedForm { magic: "WEFTNOT1", kind: "notices" };

/// An engine, from one of its starts to its end.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct EngineStart {
    /// Its name.
    pub endpoint: EndpointId,
    /// Its boot counter.
    pub incarnation: Incarnation,
}

/// An engine has computed a block, and got other KV than is stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Mismatch {
    pub(crate) at_ms: u64,
    pub(crate) block: BlockHash,
    /// That of the stored copy, if the engine's node still had it.
    pub(crate) checksum: Option<u64>,
    pub(crate) by: EngineStart,
    /// Who has stored that copy, if a node remembers it.
    pub(crate) writer: Option<EngineStart>,
}

/// An engine has computed a disputed or doubted block, and got what is stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Match {
    pub(crate) at_ms: u64,
    pub(crate) block: u64,
    pub(crate) by: EngineStart,
}

/// The first blocks of what a suspect engine has stored, by their names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Doubt {
    pub(crate) at_ms: u64,
    pub(crate) writer: EngineStart,
    pub(crate) blocks: Vec<u64>,
}

/// A block is wrong for good, whatever becomes of the mismatches that have shown it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Condemnation {
    /// That of the first mismatch, so that all nodes make the same notice.
    pub(crate) at_ms: u64,
    pub(crate) block: BlockHash,
}

/// What an operator has cleared. The default is everything.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClearScope {
    /// If empty, all.
    pub(crate) nodes: Vec<NodeId>,
    /// If empty, all.
    pub(crate) contracts: Vec<ContractId>,
    pub(crate) blocks: Option<Vec<IndexKey>>,
    /// See [`crate::ClearRequest::pins`].
    pub(crate) pins: Option<u64>,
}

impl ClearScope {
    pub(crate) fn includes(&self, node: &NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(node)
    }

    pub(crate) fn is_everything(&self) -> bool {
        *self == Self::default()
    }

    /// The room that it takes, in blocks.
    pub(crate) fn size(&self) -> usize {
        self.blocks.as_ref().map_or(0, Vec::len) + 4 * self.nodes.len() + self.contracts.len()
    }
}

/// Some notices, or all that a node has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NoticeSet {
    pub(crate) mismatches: BTreeSet<Mismatch>,
    pub(crate) matches: BTreeSet<Match>,
    pub(crate) doubts: BTreeSet<Doubt>,
    pub(crate) condemnations: BTreeSet<Condemnation>,
    /// The newest of the clear log, by their numbers, which are microseconds since 1970.
    pub(crate) clears: BTreeMap<u64, ClearScope>,
}

/// Milliseconds since 1970. They only decide which notices are the oldest.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl NoticeSet {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Equal for equal sets.
    pub(crate) fn digest(&self) -> u64 {
        Checksum::of(&codec::encode(self)).get()
    }

    /// Adds notices, and drops the oldest beyond the limits.
    pub(crate) fn merge(&mut self, other: Self) {
        self.mismatches.extend(other.mismatches);
        self.matches.extend(other.matches);
        self.doubts.extend(other.doubts);
        self.condemnations.extend(other.condemnations);
        keep_newest(&mut self.mismatches, MISMATCHES_MAX, |_| 1);
        keep_newest(&mut self.matches, MATCHES_MAX, |_| 1);
        // An engine's name takes as much room as 16 blocks.
        keep_newest(&mut self.doubts, DOUBTED_MAX, |doubt| doubt.blocks.len() + 16);
        keep_newest(&mut self.condemnations, CONDEMNED_MAX, |_| 1);
        for (number, scope) in other.clears {
            if scope.is_everything() || !self.clears.contains_key(&number) {
                self.clears.insert(number, scope);
            }
        }
        self.widen_old_clears();
    }

    /// Has one clear of everything stand for those that there is no room for. It only affects those who have missed it, and
    /// find it in no clear log.
    fn widen_old_clears(&mut self) {
        let mut size = 0;
        let last = self.clears.iter().rev().enumerate().find(|(newer, (_, scope))| {
            size += scope.size();
            *newer >= CLEARS_MAX || size > CLEARED_MAX || scope.is_everything()
        });
        if let Some(number) = last.map(|(_, (number, _))| *number) {
            self.clears = self.clears.split_off(&number);
            self.clears.insert(number, ClearScope::default());
        }
    }

    /// The number of that clear. An operator's clear of everything looks the same.
    pub(crate) fn widened_clear(&self) -> Option<u64> {
        self.clears.first_key_value().filter(|(_, scope)| scope.is_everything()).map(|(number, _)| *number)
    }

    /// The checks from this time on, and all doubts and condemnations.
    pub(crate) fn checks_since(&self, since_ms: u64) -> Self {
        Self {
            mismatches: self.mismatches.iter().filter(|one| one.at_ms >= since_ms).cloned().collect(),
            matches: self.matches.iter().filter(|one| one.at_ms >= since_ms).cloned().collect(),
            doubts: self.doubts.clone(),
            condemnations: self.condemnations.clone(),
            clears: BTreeMap::new(),
        }
    }

    /// The form in files and buckets.
    #[must_use]
    pub fn to_stored(&self) -> Vec<u8> {
        FORM.encode(self)
    }

    /// Reads that form.
    ///
    /// # Errors
    /// The bytes are damaged, or of a later format.
    pub fn from_stored(bytes: &[u8]) -> Result<Self, DecodeError> {
        FORM.decode(bytes)
    }
}

fn keep_newest<T: Ord>(set: &mut BTreeSet<T>, size_max: usize, size_of: impl Fn(&T) -> usize) {
    let mut size: usize = set.iter().map(&size_of).sum();
    while size > size_max
        && let Some(oldest) = set.pop_first()
    {
        size -= size_of(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn engine(name: &str) -> EngineStart {
        EngineStart { endpoint: name.parse().unwrap(), incarnation: Incarnation::new(u64::MAX) }
    }

    fn clear(number: u64, blocks: usize) -> NoticeSet {
        let scope = ClearScope { blocks: Some(vec![BlockHash::ROOT.index_key(); blocks]), ..ClearScope::default() };
        NoticeSet { clears: [(number, scope)].into(), ..NoticeSet::default() }
    }

    fn merged(all: impl IntoIterator<Item = NoticeSet>) -> NoticeSet {
        let mut set = NoticeSet::default();
        for one in all {
            set.merge(one);
        }
        set
    }

    #[test]
    fn clears_that_do_not_fit_become_one_of_everything_in_any_order() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut all: Vec<_> = (0..12).map(|number| clear(number, random.random_range(8_000..20_000))).collect();
            let in_order = merged(all.clone());
            assert_eq!(in_order.clears.first_key_value().unwrap().1, &ClearScope::default());
            assert_eq!(in_order.widened_clear(), in_order.clears.keys().next().copied());
            assert_eq!(in_order.clears[&11], all[11].clears[&11]);
            all.shuffle(&mut random);
            let halves = [merged(all.split_off(6)), merged(all)];
            assert_eq!(merged(halves).digest(), in_order.digest(), "seed {seed}");
        }
    }

    #[test]
    fn the_largest_set_fits_into_a_message() {
        let by = engine(&"e".repeat(63));
        let block = BlockHash::from_bytes([0xff; 32]);
        let mut news = clear(1, CLEARED_MAX);
        for at_ms in (0..20_000).map(|number| u64::MAX - number) {
            let writer = Some(by.clone());
            news.mismatches.insert(Mismatch { at_ms, block, checksum: Some(u64::MAX), by: by.clone(), writer });
            news.matches.insert(Match { at_ms, block: u64::MAX, by: by.clone() });
            news.doubts.insert(Doubt { at_ms, writer: by.clone(), blocks: vec![u64::MAX] });
            news.condemnations.insert(Condemnation { at_ms, block });
        }
        let set = merged([news]);
        assert_eq!(set.mismatches.last().unwrap().at_ms, u64::MAX);
        assert_eq!(NoticeSet::from_stored(&set.to_stored()).unwrap(), set);
    }

    #[test]
    fn notices_keep_their_bytes_and_damage_is_noticed() {
        let by = EngineStart { incarnation: Incarnation::new(2), ..engine("e") };
        let block = BlockHash::from_bytes([7; 32]);
        let set = NoticeSet {
            mismatches: [Mismatch { at_ms: 1, block, checksum: Some(3), by: by.clone(), writer: None }].into(),
            matches: [Match { at_ms: 4, block: 5, by: by.clone() }].into(),
            doubts: [Doubt { at_ms: 6, writer: by, blocks: vec![8] }].into(),
            condemnations: [Condemnation { at_ms: 1, block }].into(),
            clears: [(9, ClearScope { pins: Some(10), ..ClearScope::default() })].into(),
        };
        let by = b"\x01e\x02".as_slice();
        let block = [7; 32].as_slice();
        let encoded = [&[1, 1], block, &[1, 3], by, &[0, 1, 4, 5], by, &[1, 6], by, &[1, 8, 1, 1], block];
        let mut stored = set.to_stored();
        assert_eq!(stored[16..], [&encoded.concat()[..], &[1, 9, 0, 0, 0, 1, 10]].concat());
        stored[20] ^= 1;
        assert!(NoticeSet::from_stored(&stored).is_err());
    }
}
