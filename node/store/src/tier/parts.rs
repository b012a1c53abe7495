//! Blocks that several ranks write, one part each, in any order. A block can be found when its last part is written.
//!
//! ```text
//!   reserve_part ─► writing ── commit_part ─► written ── all of them ─► one writer of the whole seals it: commit, checksum
//!                      └─ abort_part: as if it had not begun
//! ```
//!
//! A rank may die or give up in the middle. The parts written by the others then wait for a rank that writes the rest,
//! maybe of another engine. They are dropped for a writer of the whole block, and to make room for later blocks.

use std::collections::VecDeque;

use hashbrown::HashMap;
use weft_attach::{SlotIndex, SlotRef};
use weft_types::{BlockHash, Checksum, Owner, PARTS_MAX, PartId};

use super::{HostTier, Reservation, SlotError, State};

/// A block that lacks parts and has no writer gives up its slot once a quarter of the tier's slots have lost their last
/// writer after it. Until then, a rank may still come: it can be a long prompt behind the others.
const ABANDONED_SHARE: usize = 4;

/// State of a block after one of its parts was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Written {
    /// It has only this part: the block can be found from now on.
    Complete,
    /// This was the last of several parts. The caller now has to commit the block with a checksum of the whole, or
    /// abort it.
    Whole,
    /// Other parts are missing.
    Part,
}

/// A set of parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct PartMask(u64);

const _: () = assert!(PARTS_MAX <= 64, "a part has a bit");

/// Blocks that lack parts.
#[derive(Debug)]
pub(super) struct Gathering {
    /// The parts of a whole block.
    all: PartMask,
    blocks: HashMap<SlotIndex, Gathered>,
    /// Slots in the order in which they lost their last writer. Some have found another since, or are complete.
    abandoned: VecDeque<SlotRef>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Gathered {
    writing: PartMask,
    written: PartMask,
    /// It is in the queue of abandoned slots, where it counts once however many ranks have left it.
    is_queued: bool,
}

impl PartMask {
    fn first(parts: usize) -> Self {
        Self((0..parts).fold(0, |mask, part| mask | 1 << part))
    }

    fn of(part: PartId) -> Self {
        Self(1 << part.0)
    }

    fn has(self, part: PartId) -> bool {
        self.0 & Self::of(part).0 != 0
    }

    fn add(&mut self, part: PartId) {
        self.0 |= Self::of(part).0;
    }

    fn take(&mut self, part: PartId) -> bool {
        let had = self.has(part);
        self.0 &= !Self::of(part).0;
        had
    }
}

impl Default for Gathering {
    fn default() -> Self {
        Self { all: PartMask::first(1), blocks: HashMap::new(), abandoned: VecDeque::new() }
    }
}

impl HostTier {
    /// Sets how many parts blocks have, at most [`PARTS_MAX`]. To be called before the first reservation.
    pub fn gather_parts(&mut self, parts: usize) {
        self.gathering.all = PartMask::first(parts.clamp(1, PARTS_MAX));
    }

    /// Reserves a slot to write one part of an owner's block into. All parts of a block share a slot.
    pub fn reserve_part(&mut self, owner: Owner, block: &BlockHash, part: PartId) -> Reservation {
        if self.gathering.all == PartMask::first(1) {
            return self.reserve_for(owner, block);
        }
        let at = self.find(block);
        if let Some((at, gathered)) = at.and_then(|at| Some((at, self.gathering.blocks.get_mut(&at)?))) {
            if gathered.writing.has(part) || gathered.written.has(part) {
                return Reservation::Pending;
            }
            gathered.writing.add(part);
            return Reservation::Granted(SlotRef { slot: at, generation: self.slots[at.index()].generation });
        }
        let reservation = self.reserve_for(owner, block);
        if let Reservation::Granted(at) = reservation {
            let gathered = Gathered { writing: PartMask::of(part), ..Gathered::default() };
            self.gathering.blocks.insert(at.slot, gathered);
        }
        reservation
    }

    /// Commits a part. The checksum is used only if blocks have a single part.
    ///
    /// # Errors
    /// The part is not being written, or the slot was reused since.
    pub fn commit_part(&mut self, at: SlotRef, part: PartId, checksum: Checksum) -> Result<Written, SlotError> {
        if self.gathering.all == PartMask::first(1) {
            return self.commit(at, checksum).map(|()| Written::Complete);
        }
        let all = self.gathering.all;
        let gathered = self.written_by(at, part)?;
        gathered.written.add(part);
        if gathered.written == all {
            self.gathering.blocks.remove(&at.slot);
            return Ok(Written::Whole);
        }
        self.end_writer(at);
        Ok(Written::Part)
    }

    /// Gives up a part: it will not be written.
    ///
    /// # Errors
    /// The part is not being written, or the slot was reused since.
    pub fn abort_part(&mut self, at: SlotRef, part: PartId) -> Result<(), SlotError> {
        if self.gathering.all == PartMask::first(1) {
            return self.abort(at);
        }
        self.written_by(at, part)?;
        self.end_writer(at);
        Ok(())
    }

    /// Whether a block lacks parts, and none of them is being written.
    pub(super) fn is_abandoned(&self, slot: SlotIndex) -> bool {
        self.gathering.blocks.get(&slot).is_some_and(|gathered| gathered.writing == PartMask::default())
    }

    /// Frees the slot of a block that lacks parts.
    pub(super) fn drop_abandoned(&mut self, slot: SlotIndex) {
        self.gathering.blocks.remove(&slot);
        let at = SlotRef { slot, generation: self.slots[slot.index()].generation };
        let done = self.abort(at);
        debug_assert_eq!(done, Ok(()), "its slot is reserved as long as parts are missing");
    }

    /// Ends the writing of a part. Returns the state of its block.
    fn written_by(&mut self, at: SlotRef, part: PartId) -> Result<&mut Gathered, SlotError> {
        if !matches!(self.current(at)?.state, State::Reserved { .. }) {
            return Err(SlotError::NotReserved(at));
        }
        let gathered = self.gathering.blocks.get_mut(&at.slot).ok_or(SlotError::NotReserved(at))?;
        if gathered.writing.take(part) { Ok(gathered) } else { Err(SlotError::NotReserved(at)) }
    }

    /// Called when the writer of a part has ended and the block is incomplete. Without other writers, the block is
    /// dropped if nothing was written, and queued as abandoned otherwise.
    fn end_writer(&mut self, at: SlotRef) {
        if !self.is_abandoned(at.slot) {
            return;
        }
        let Some(gathered) = self.gathering.blocks.get_mut(&at.slot) else { return };
        if gathered.written == PartMask::default() {
            return self.drop_abandoned(at.slot);
        }
        if !std::mem::replace(&mut gathered.is_queued, true) {
            self.gathering.abandoned.push_back(at);
        }
        if self.gathering.abandoned.len() > (self.slots.len() / ABANDONED_SHARE).max(1)
            && let Some(oldest) = self.gathering.abandoned.pop_front()
            && self.current(oldest).is_ok()
            && let Some(gathered) = self.gathering.blocks.get_mut(&oldest.slot)
        {
            gathered.is_queued = false;
            if self.is_abandoned(oldest.slot) {
                self.drop_abandoned(oldest.slot);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Held, Lru};

    const SLOTS: u32 = 16;
    const SUM: Checksum = Checksum::from_u64(7);
    const RANKS: [PartId; 2] = [PartId(0), PartId(1)];

    fn tier() -> HostTier {
        let mut tier = HostTier::new(SLOTS, Box::new(Lru::new(SLOTS)));
        tier.set_ready(SLOTS);
        tier.gather_parts(RANKS.len());
        tier
    }

    fn hash(byte: u8) -> BlockHash {
        BlockHash::from_bytes([byte; 32])
    }

    fn granted(reservation: Reservation) -> SlotRef {
        let Reservation::Granted(slot) = reservation else { panic!("{reservation:?}") };
        slot
    }

    #[test]
    fn a_block_is_found_when_every_part_is_there() {
        let mut tier = tier();
        let slots = RANKS.map(|part| granted(tier.reserve_part(Owner::NOBODY, &hash(1), part)));
        assert_eq!(slots[0], slots[1], "ranks write into one slot");
        assert_eq!(tier.reserve_part(Owner::NOBODY, &hash(1), RANKS[0]), Reservation::Pending, "a part has one writer");
        assert_eq!(tier.commit_part(slots[0], RANKS[0], SUM), Ok(Written::Part));
        assert!(!tier.contains(&hash(1)) && tier.pin(&hash(1)).is_none() && !tier.changes().has_grown());
        assert_eq!(tier.commit_part(slots[0], RANKS[0], SUM), Err(SlotError::NotReserved(slots[0])), "it was written");
        assert_eq!(tier.commit_part(slots[1], RANKS[1], SUM), Ok(Written::Whole));
        tier.commit(slots[1], SUM).unwrap();
        assert!(tier.contains(&hash(1)));
        assert_eq!(tier.reserve_part(Owner::NOBODY, &hash(1), RANKS[1]), Reservation::Present);
        assert!(tier.gathering.blocks.is_empty());
    }

    #[test]
    fn another_rank_may_write_the_part_of_a_dead_one() {
        let mut tier = tier();
        let slots = RANKS.map(|part| granted(tier.reserve_part(Owner::NOBODY, &hash(1), part)));
        tier.commit_part(slots[0], RANKS[0], SUM).unwrap();
        tier.abort_part(slots[1], RANKS[1]).unwrap();
        assert_eq!(tier.reserve_part(Owner::NOBODY, &hash(1), RANKS[0]), Reservation::Pending, "this part is there");
        let again = granted(tier.reserve_part(Owner::NOBODY, &hash(1), RANKS[1]));
        assert_eq!((again, tier.commit_part(again, RANKS[1], SUM)), (slots[0], Ok(Written::Whole)));
        // A block of which no part was written is dropped.
        let slots = RANKS.map(|part| granted(tier.reserve_part(Owner::NOBODY, &hash(2), part)));
        for (part, slot) in RANKS.iter().zip(slots) {
            tier.abort_part(slot, *part).unwrap();
        }
        assert_eq!(tier.held().reserved, 1, "the whole block, which was not committed yet");
    }

    #[test]
    fn a_writer_of_the_whole_block_waits_for_active_writers_only() {
        let mut tier = tier();
        let slot = granted(tier.reserve_part(Owner::NOBODY, &hash(1), RANKS[0]));
        assert!(tier.is_here_or_coming(&hash(1)));
        assert_eq!(tier.reserve(&hash(1)), Reservation::Pending);
        tier.commit_part(slot, RANKS[0], SUM).unwrap();
        assert!(!tier.is_here_or_coming(&hash(1)), "nobody writes the rest");
        let whole = granted(tier.reserve(&hash(1)));
        assert_ne!(whole, slot);
        assert_eq!(
            tier.reserve_part(Owner::NOBODY, &hash(1), RANKS[1]),
            Reservation::Pending,
            "all of it is being written"
        );
        tier.commit(whole, SUM).unwrap();
        assert_eq!(tier.commit_part(slot, RANKS[1], SUM), Err(SlotError::Stale(slot)));
    }

    #[test]
    fn the_last_of_eight_ranks_may_be_a_quarter_of_the_tier_behind() {
        let mut tier = tier();
        tier.gather_parts(8);
        for part in (0..8).map(PartId) {
            for byte in 0..4 {
                let slot = granted(tier.reserve_part(Owner::NOBODY, &hash(byte), part));
                assert_eq!(tier.commit_part(slot, part, SUM) == Ok(Written::Whole), part == PartId(7));
            }
        }
    }

    #[test]
    fn abandoned_blocks_give_their_slots_back() {
        let mut tier = tier();
        for byte in 0..100 {
            let slot = granted(tier.reserve_part(Owner::NOBODY, &hash(byte), RANKS[0]));
            tier.commit_part(slot, RANKS[0], SUM).unwrap();
        }
        assert_eq!(tier.held(), Held { reserved: 4, ..Held::default() }, "a quarter of 16");
        assert_eq!(tier.gathering.blocks.len(), 4);
    }
}
