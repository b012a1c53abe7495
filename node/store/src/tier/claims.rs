//! What keeps blocks from eviction, besides pins: leases, and what clients asked for. Together at most half of all slots,
//! or other stores would find no room.
//!
//! At this limit, leases go first. They are kept in their order, since a prompt is loaded from its front, and the rest is
//! worth nothing without it.

use std::ops::Range;
use std::sync::Arc;

use weft_attach::SlotIndex;
use weft_types::{BlockHash, IndexKey, Owner};

use super::{HostTier, LeasedKeys};

/// What keeps a block. The strongest comes first, and the last one gives way to stronger ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Claim {
    /// A lease; position among all leased blocks.
    Lease(u32),
    /// A client asked for it.
    Promise,
}

impl HostTier {
    /// Replaces the set of blocks that leases pin. [`HostTier::review_leases`] then applies it to the blocks that are
    /// here already.
    pub fn set_leased(&mut self, leased: Arc<LeasedKeys>) {
        if self.held.on_device > 0 {
            self.recall(&leased.in_order());
        }
        self.leased = leased;
    }

    /// Applies the current leases to the blocks in these slots. `false` if there are no such slots. All slots have to
    /// be reviewed twice before exactly the blocks that come first are kept: until then, some still have their old
    /// position.
    pub fn review_leases(&mut self, slots: Range<usize>) -> bool {
        let end = slots.end.min(self.slots.len());
        for slot in slots.start..end {
            self.review(SlotIndex(u32::try_from(slot).unwrap_or(u32::MAX)));
        }
        slots.start < end
    }

    /// Keeps blocks for so many seconds because a client asked for it, also those that have yet to be stored. `max`:
    /// number of such blocks that their owner may have here. Returns how many of these are kept, from the first on.
    pub fn promise(&mut self, blocks: &[IndexKey], owner: Owner, seconds: u32, max: u32) -> usize {
        // Leases and promises must not exceed the limit: nothing would be left to give way.
        let room = (self.slots.len() / 2).saturating_sub(self.held.leased + self.requested.len());
        let max = max.min(self.promised_to(owner) + u32::try_from(room).unwrap_or(u32::MAX));
        let kept = blocks.iter().take_while(|block| self.requested.add(**block, owner, self.now, seconds, max)).count();
        for block in &blocks[..kept] {
            if let Some(slot) = self.find_key(block) {
                self.review(slot);
            }
        }
        self.recall(&blocks[..kept]);
        kept
    }

    /// Number of blocks that are promised to an owner.
    #[must_use]
    pub fn promised_to(&self, owner: Owner) -> u32 {
        self.requested.of(owner)
    }

    /// The same for all owners that have some.
    pub fn promised(&self) -> impl Iterator<Item = (Owner, u32)> {
        self.requested.by_owner()
    }

    /// Notes that the session that these blocks are the context of is expected to go on. They should be evicted later
    /// than others, and be in the tier below by then, as if they had been requested already.
    pub fn expect(&mut self, blocks: &[IndexKey]) {
        for block in blocks.iter().rev() {
            if let Some(backed) = self.devices.get_mut(block) {
                backed.standing.expected = true;
                backed.used = true;
            }
            if let Some(slot) = self.find_key(block).filter(|slot| self.slots[slot.index()].is_complete()) {
                self.policy.expect(slot);
                self.note_use(slot);
            }
        }
    }

    /// Ends promises whose time has passed.
    pub(super) fn end_promises(&mut self) {
        for block in self.requested.end(self.now) {
            if let Some(slot) = self.find_key(&block) {
                self.review(slot);
            }
        }
    }

    /// Applies leases and promises to the block in a slot.
    pub(super) fn review(&mut self, at: SlotIndex) {
        let slot = &self.slots[at.index()];
        let Some(kept) = slot.kept() else { return };
        match (kept.claim, self.claim_on(&slot.block)) {
            (None, Some(claim)) => self.begin_claim(at, claim),
            (Some(_), None) => self.end_claim(at),
            (Some(before), Some(claim)) if before != claim => self.set_claim(at, Some(claim)),
            _ => {}
        }
    }

    /// What keeps a block as soon as it is here.
    pub(super) fn claim_on(&self, block: &BlockHash) -> Option<Claim> {
        let key = block.index_key();
        let lease = self.leased.place(&key).map(Claim::Lease);
        lease.or_else(|| self.requested.contains(&key).then_some(Claim::Promise))
    }

    /// Keeps a block. At the limit, the last one that is kept gives way, if it is weaker.
    fn begin_claim(&mut self, at: SlotIndex, claim: Claim) {
        if self.claims.len() >= self.slots.len() / 2 {
            let last = self.claims.last().copied().filter(|(last, _)| *last > claim);
            let Some((_, last)) = last else { return };
            self.end_claim(last);
        }
        self.set_claim(at, Some(claim));
        self.owned.remove(at);
        self.queue_offer(at.index());
    }

    fn end_claim(&mut self, at: SlotIndex) {
        self.set_claim(at, None);
        self.owned.insert(self.slots[at.index()].account, at);
    }

    /// Sets what keeps a complete block.
    fn set_claim(&mut self, at: SlotIndex, claim: Option<Claim>) {
        if let Some(before) = self.slots[at.index()].kept().and_then(|kept| kept.claim) {
            self.claims.remove(&(before, at));
        }
        if let Some(claim) = claim {
            self.claims.insert((claim, at));
        }
        self.change_kept(at, |kept| kept.claim = claim);
    }
}

#[cfg(test)]
mod tests {
    use weft_types::Checksum;

    use super::*;
    use crate::{HitYield, Lru, Reservation};

    const SLOTS: u32 = 8;

    fn hash(number: u32) -> BlockHash {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        BlockHash::from_bytes(bytes)
    }

    fn keys(numbers: Range<u32>) -> Vec<IndexKey> {
        numbers.map(|number| hash(number).index_key()).collect()
    }

    fn owner(number: u8) -> Owner {
        Owner::from_bytes([number; 8])
    }

    fn tier() -> HostTier {
        let mut tier = HostTier::new(SLOTS, Box::new(Lru::new(SLOTS)));
        tier.set_ready(SLOTS);
        tier
    }

    /// Stores blocks, and returns how many were there.
    fn store(tier: &mut HostTier, numbers: Range<u32>) -> usize {
        let mut there = 0;
        for number in numbers {
            match tier.reserve(&hash(number)) {
                Reservation::Granted(slot) => tier.commit(slot, Checksum::from_u64(0)).unwrap(),
                _ => there += 1,
            }
            tier.touch(&[hash(number)]);
        }
        there
    }

    fn held(tier: &HostTier, numbers: Range<u32>) -> usize {
        numbers.filter(|number| tier.contains(&hash(*number))).count()
    }

    #[test]
    fn promises_are_kept_until_their_time_has_passed() {
        let mut tier = tier();
        // Two of the three blocks are stored only later.
        store(&mut tier, 0..1);
        assert_eq!(tier.promise(&keys(0..3), owner(1), 60, 100), 3);
        store(&mut tier, 1..3);
        store(&mut tier, 10..40);
        assert_eq!((held(&tier, 0..3), tier.held().promised), (3, 3));
        tier.pass(50);
        assert_eq!(tier.promise(&keys(0..1), owner(1), 60, 100), 1, "a shorter prompt with the same beginning");
        tier.pass(20);
        store(&mut tier, 40..70);
        assert_eq!((held(&tier, 0..1), held(&tier, 1..3), tier.held().promised), (1, 0, 1));
        tier.pass(100);
        store(&mut tier, 70..100);
        assert_eq!((held(&tier, 0..3), tier.held().promised, tier.promised().count()), (0, 0, 0));
    }

    #[test]
    fn promises_are_made_within_the_budget_and_half_of_the_memory() {
        let mut tier = tier();
        store(&mut tier, 0..8);
        assert_eq!(tier.promise(&keys(0..3), owner(1), 3600, 2), 2, "the budget is spent");
        assert_eq!(tier.promise(&keys(0..2), owner(1), 3600, 2), 2, "they are promised already");
        assert_eq!(tier.promise(&keys(3..8), owner(2), 3600, 100), 2, "more would leave nothing to give way");
        assert_eq!([1, 2].map(|number| tier.promised_to(owner(number))), [2, 2]);
        store(&mut tier, 10..40);
        assert_eq!((held(&tier, 0..2), held(&tier, 3..5), held(&tier, 5..8)), (2, 2, 0));
    }

    #[test]
    fn the_context_of_a_waiting_agent_goes_to_the_tier_below() {
        let mut tier = tier();
        tier.make_offers();
        store(&mut tier, 0..3);
        assert!(tier.offers(8).is_empty(), "nobody has requested them, and there is room");
        tier.expect(&keys(0..2));
        assert_eq!(tier.offers(8).len() + tier.offers(8).len(), 2);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut tier = tier();
        for _ in 0..1000 {
            tier.promise(&keys(0..200), owner(1), 600, 1000);
            tier.pass(1);
        }
        assert_eq!(tier.requested.len(), SLOTS as usize / 2);
        assert!(tier.requested.ends() < 20 * SLOTS as usize, "{}", tier.requested.ends());
    }

    /// Another tenant's prompts are as popular as those of most services: the n-th is asked for in proportion to 1/n.
    #[test]
    fn an_hour_long_promise_holds_under_ten_times_the_pressure_and_costs_others_little() {
        const SLOTS: u32 = 2_000;
        let others = |promised: u32| {
            let mut tier = HostTier::new(SLOTS, Box::new(HitYield::new(SLOTS)));
            tier.set_ready(SLOTS);
            store(&mut tier, 0..promised);
            assert_eq!(tier.promise(&keys(0..promised), owner(1), 3600, promised), promised as usize);
            let mut hits = 0;
            let mut asked = 0_u32;
            for second in 0..55 * 60 {
                tier.pass(1);
                for turn in 0..25 {
                    let dice = f64::from((second * 25 + turn) * 7_919 % 65_536) / 65_536.0;
                    let rank = 20_000_f64.powf(dice) as u32;
                    hits += store(&mut tier, 10_000 + rank..10_001 + rank);
                    asked += 1;
                }
            }
            assert!(tier.held().evicted > 10 * u64::from(SLOTS), "{}", tier.held().evicted);
            assert_eq!(held(&tier, 0..promised), promised as usize);
            hits as f64 / f64::from(asked)
        };
        let [with, without] = [100, 0].map(others);
        assert!(with > without - 0.02, "{with}, without the promise {without}");
    }
}
