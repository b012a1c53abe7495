//! Blocks that are handed over between nodes without having been requested: which ones a tier gives first, and how many
//! it accepts.

use weft_types::{BlockHash, Owner};

use super::{HostTier, Reservation};
use crate::disk::Candidate;

/// One in so many slots may be taken from other blocks for what peers hand over: an eighth. What engines here stored or
/// requested is worth more than what was useful elsewhere, until that is requested here too.
const HANDED_SHARE: usize = 8;

impl HostTier {
    /// Reserves a slot for a block that a peer hands over. It counts as stored and never requested. Free slots are
    /// always used. Without one, blocks that would be evicted next make room, until an eighth of the tier holds
    /// handed-over blocks: then no more are accepted until some of these have been requested or have left.
    pub fn reserve_handed(&mut self, owner: Owner, block: &BlockHash) -> Reservation {
        if let Some(slot) = self.find(block) {
            return if self.slots[slot.index()].is_complete() { Reservation::Present } else { Reservation::Pending };
        }
        if self.own_room() == 0 && self.handed >= (self.slots.len() / HANDED_SHARE).max(1) {
            return Reservation::Full;
        }
        self.reserve_new(owner, block, true)
    }

    /// The blocks that can be found, without guests and outdated ones unless something keeps them: leased ones first, then
    /// those that were requested; within each group, those that would be evicted last come first.
    #[must_use]
    pub fn by_worth(&self) -> Vec<Candidate> {
        let mut blocks = Vec::with_capacity(self.held.complete);
        self.policy.coldest(self.slots.len(), &mut |at| {
            let notes = self.slots[at.index()].notes;
            blocks.extend(self.candidate_in(at).filter(|one| one.leased || !(notes.is_guest || notes.is_outdated)));
        });
        blocks.reverse();
        blocks.sort_by_key(|candidate| (!candidate.leased, !candidate.used));
        blocks
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_types::Checksum;

    use super::*;
    use crate::Lru;

    const SLOTS: u32 = 16;

    fn tier() -> HostTier {
        let mut tier = HostTier::new(SLOTS, Box::new(Lru::new(SLOTS)));
        tier.set_ready(SLOTS);
        tier
    }

    fn hash(byte: u8) -> BlockHash {
        BlockHash::from_bytes([byte; 32])
    }

    fn store(tier: &mut HostTier, blocks: std::ops::Range<u8>) {
        for byte in blocks {
            let Reservation::Granted(slot) = tier.reserve(&hash(byte)) else { panic!("no slot for {byte}") };
            tier.commit(slot, Checksum::from_u64(0)).unwrap();
        }
    }

    /// Hands blocks over. Returns how many found a slot.
    fn take(tier: &mut HostTier, blocks: std::ops::Range<u8>) -> usize {
        let take = |byte| match tier.reserve_handed(Owner::NOBODY, &hash(byte)) {
            Reservation::Granted(slot) => tier.commit(slot, Checksum::from_u64(0)).is_ok(),
            _ => false,
        };
        blocks.map(take).filter(|taken| *taken).count()
    }

    fn load(tier: &mut HostTier, byte: u8) {
        for pinned in &tier.pin_leading(&[hash(byte)]) {
            tier.unpin(pinned.slot).unwrap();
        }
    }

    #[test]
    fn handed_over_blocks_take_free_slots_and_then_an_eighth_at_most() {
        let mut tier = tier();
        store(&mut tier, 0..15);
        assert_eq!(take(&mut tier, 100..120), 2, "one slot was free, and one block made room: an eighth is two");
        assert_eq!(tier.held().evicted, 1);
        assert_eq!(take(&mut tier, 120..130), 0);
        assert_eq!(tier.reserve_handed(Owner::NOBODY, &hash(100)), Reservation::Present);
        // One of them is requested, and counts as any other from then on.
        load(&mut tier, 100);
        assert_eq!(take(&mut tier, 130..140), 1);
        // One of them is removed.
        assert!(tier.remove(&hash(130)));
        assert_eq!(take(&mut tier, 140..150), 1, "its slot is free");
        // One of them is never written.
        assert!(tier.remove(&hash(140)));
        let Reservation::Granted(slot) = tier.reserve_handed(Owner::NOBODY, &hash(150)) else {
            panic!("a slot is free")
        };
        tier.abort(slot).unwrap();
        assert_eq!(tier.handed, 1, "101 is still here, and was not requested");
    }

    #[test]
    fn leased_blocks_are_given_first_then_requested_ones_and_chains_from_their_front() {
        let mut tier = tier();
        store(&mut tier, 0..6);
        let chain: Vec<_> = (0..3).map(hash).collect();
        for pinned in &tier.pin_leading(&chain) {
            tier.unpin(pinned.slot).unwrap();
        }
        tier.set_leased(Arc::new([hash(4).index_key()].into_iter().collect()));
        let order: Vec<_> = tier.by_worth().iter().map(|candidate| candidate.block.as_bytes()[0]).collect();
        assert_eq!(order, [4, 0, 1, 2, 5, 3]);
    }
}
