//! Decides which blocks a lower tier takes: all while writes are cheap, and otherwise those that are likeliest to be read.
//!
//! Whether that is blocks which were used once, or those which were used again, depends on the workload. So it is measured:
//! a block that leaves host memory a second time has come back.

use serde::{Deserialize, Serialize};
use weft_types::{BlockHash, Owner};

use super::Supply;

/// Fingerprints in a bucket: half a cache line.
const BUCKET: usize = 8;

/// A kind of block is likely to be read if it comes back at least half as often as the other.
const LIKELY: f64 = 0.5;

/// A full drive of less than so many times host memory takes blocks only when they leave: else it would mirror memory.
const AHEAD_FROM: u64 = 4;

/// What is known of a block that may be written to a lower tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// Hash of the block.
    pub block: BlockHash,
    /// Owner of the block.
    pub owner: Owner,
    /// [Name](BlockHash::name) of the block before it.
    pub parent: Option<u64>,
    /// It was requested since it was stored.
    pub used: bool,
    /// A lease or a promise keeps it.
    pub leased: bool,
    /// It is about to leave host memory. Otherwise it is offered ahead of that, to outlive a crash.
    pub is_leaving: bool,
    /// It has come from another node, or gone to one.
    pub is_shared: bool,
}

/// Rule for which blocks are written to disk, or to object storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdmissionRule {
    /// The kind of block that is measured to come back, and others as far as the budget allows.
    #[default]
    Likeliest,
    /// Blocks that were requested or stored again, or are leased.
    SeenTwice,
    /// Every block.
    All,
}

/// The chances of a candidate.
#[derive(Clone, Copy, Debug)]
pub struct Prospect {
    rule: AdmissionRule,
    is_leased: bool,
    is_leaving: bool,
    is_repeated: bool,
    is_likely: bool,
}

/// Remembers blocks that left host memory by fingerprints of 4 bytes, in a table of fixed size; within a bucket, the oldest
/// is forgotten first. A new block is taken for a known one with a probability of 8 in 2 billion.
#[derive(Debug)]
pub struct Admission {
    rule: AdmissionRule,
    /// The lowest bit of an entry says whether the block had been seen twice.
    buckets: Vec<[u32; BUCKET]>,
    /// Blocks that have left, of those that were seen once, and more often.
    left: [f64; 2],
    /// Of those, blocks that have come back.
    returned: [f64; 2],
}

impl Admission {
    /// Remembers about `blocks` blocks that left.
    #[must_use]
    pub fn new(rule: AdmissionRule, blocks: usize) -> Self {
        Self { rule, buckets: vec![[0; BUCKET]; blocks.div_ceil(BUCKET).max(1)], left: [1.0; 2], returned: [0.0, 1.0] }
    }

    /// Learns from an offer. To be called for each, also if the tier has the block.
    pub fn judge(&mut self, candidate: &Candidate) -> Prospect {
        let is_repeated = if candidate.is_leaving { self.note_leaving(candidate) } else { candidate.used };
        let rate =
            |is_repeated: bool| self.returned[usize::from(is_repeated)] / self.left[usize::from(is_repeated)].max(1.0);
        let is_likely = rate(is_repeated) > LIKELY * rate(!is_repeated);
        Prospect {
            rule: self.rule,
            is_leased: candidate.leased,
            is_leaving: candidate.is_leaving,
            is_repeated,
            is_likely,
        }
    }

    /// Returns whether the block was seen twice.
    fn note_leaving(&mut self, candidate: &Candidate) -> bool {
        let name = candidate.block.name();
        let buckets = self.buckets.len() as u64;
        let bucket = &mut self.buckets[usize::try_from(name % buckets).expect("below the number of buckets")];
        // 0 marks an empty entry.
        let fingerprint = u32::try_from((name / buckets) & 0x7fff_ffff).expect("31 bits").max(1);
        let seen = bucket.iter().position(|other| other >> 1 == fingerprint);
        if let Some(at) = seen {
            self.returned[bucket[at] as usize & 1] += 1.0;
        }
        let is_repeated = candidate.used || seen.is_some();
        bucket[..=seen.unwrap_or(BUCKET - 1)].rotate_right(1);
        bucket[0] = fingerprint << 1 | u32::from(is_repeated);
        self.left[usize::from(is_repeated)] += 1.0;
        if self.left[0] + self.left[1] > buckets as f64 {
            self.left = self.left.map(|count| count / 2.0);
            self.returned = self.returned.map(|count| count / 2.0);
        }
        is_repeated
    }
}

impl Prospect {
    /// Whether drives with unused room take the block.
    #[must_use]
    pub fn suits_unused_room(&self, supply: Supply) -> bool {
        self.is_leased || supply == Supply::Ample || supply == Supply::Scarce && self.is_leaving
    }

    /// Whether full drives take it, which have `memories` times the size of host memory.
    #[must_use]
    pub fn suits_full_drives(&self, supply: Supply, memories: u64) -> bool {
        let is_wanted = match self.rule {
            AdmissionRule::All => true,
            AdmissionRule::SeenTwice => self.is_repeated,
            AdmissionRule::Likeliest if supply == Supply::Ample => self.is_leaving || memories >= AHEAD_FROM,
            AdmissionRule::Likeliest => self.is_likely,
        };
        self.is_leased || is_wanted && self.suits_unused_room(supply)
    }

    /// Whether a full bucket takes it. A bucket does not wear, but each write is billed.
    #[must_use]
    pub fn suits_full_bucket(&self) -> bool {
        self.is_repeated || self.suits_full_drives(Supply::Scarce, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaving(number: u64) -> Candidate {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        let block = BlockHash::from_bytes(bytes);
        Candidate {
            block,
            owner: Owner::NOBODY,
            parent: None,
            used: false,
            leased: false,
            is_leaving: true,
            is_shared: false,
        }
    }

    fn used(number: u64) -> Candidate {
        Candidate { used: true, ..leaving(number) }
    }

    #[test]
    fn seen_twice_admits_blocks_that_are_used_leased_or_seen_before() {
        let mut admission = Admission::new(AdmissionRule::SeenTwice, 1024);
        let mut admits = |candidate| admission.judge(&candidate).suits_full_drives(Supply::Ample, 1);
        assert!(!admits(Candidate { is_leaving: false, ..leaving(1) }));
        assert!(!admits(leaving(1)) && admits(leaving(1)) && !admits(leaving(2)));
        assert!(admits(used(3)) && admits(Candidate { leased: true, ..leaving(4) }));
        assert_eq!((5..100_000).filter(|number| admits(leaving(*number))).count(), 0, "every block is new");
        assert!(admits(leaving(99_999)) && !admits(leaving(5)), "old fingerprints are forgotten");
    }

    #[test]
    fn scarce_writes_go_to_the_kind_of_block_that_comes_back() {
        let mut admission = Admission::new(AdmissionRule::Likeliest, 1024);
        let admitted = |admission: &mut Admission, number, supply| {
            [leaving(number), used(number + 1)].map(|one| admission.judge(&one).suits_full_drives(supply, 8))
        };
        // Each prompt comes twice.
        for number in 0..1000 {
            admission.judge(&leaving(number));
            admission.judge(&used(number));
        }
        assert_eq!(admitted(&mut admission, 5000, Supply::Scarce), [true, false]);
        assert!(admission.judge(&leaving(5002)).suits_full_bucket());
        // Most come once, and a few again and again.
        for number in 1000..2000 {
            admission.judge(&leaving(number));
            admission.judge(&used(number % 10));
        }
        assert_eq!(admitted(&mut admission, 6000, Supply::Scarce), [false, true]);
        assert!(!admission.judge(&leaving(6002)).suits_full_bucket());
        assert_eq!(admitted(&mut admission, 7000, Supply::Ample), [true, true]);
        assert_eq!(admitted(&mut admission, 8000, Supply::Spent), [false, false]);
        assert!(admission.judge(&Candidate { leased: true, ..leaving(9000) }).suits_full_drives(Supply::Spent, 8));
    }

    #[test]
    fn only_large_drives_with_writes_to_spare_take_blocks_ahead() {
        let ahead = Admission::new(AdmissionRule::Likeliest, 8).judge(&Candidate { is_leaving: false, ..used(1) });
        assert!(ahead.suits_full_drives(Supply::Ample, 8));
        assert!(!ahead.suits_full_drives(Supply::Ample, 1) && !ahead.suits_full_drives(Supply::Scarce, 8));
    }
}
