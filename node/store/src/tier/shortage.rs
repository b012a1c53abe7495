//! How much a memory lacks the room that its [mirrors](super::spare) take.
//!
//! Misses lengthen an engine's queue, in which sessions take turns. So a memory that is a little too small ends up without
//! any hits, however large it is. The sign of that are *near misses*: blocks that would be here if all mirrors had made
//! room. Write-backs end these, so a shortage lasts until [the blocks' ages](super::horizon) show that it is over, or
//! until there are too few hits even with them.

/// A shortage is mild if more than one in so many requested blocks is a near miss. A turn adds about as much to its prompt,
/// so they double what is computed.
const MILD_SHARE: u64 = 32;

/// The same for a severe one. An engine saves some five times as fast as it computes, so losing that share costs more
/// than waiting for write-backs.
pub(super) const SEVERE_SHARE: u64 = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Shortage {
    #[default]
    None,
    /// It is worth the write-backs for which engines have time.
    Mild,
    /// It is worth a wait for write-backs.
    Severe,
}

/// Blocks that devices have requested.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    pub(super) requested: u64,
    pub(super) hits: u64,
    pub(super) near_misses: u64,
}

impl Demand {
    /// Adds those of a prompt. Earlier ones fade beyond as many as memory and devices have `room` for.
    pub(super) fn add(&mut self, prompt: Self, room: u64) {
        let fading = if self.requested >= room { 2 } else { 1 };
        self.requested = self.requested / fading + prompt.requested;
        self.hits = self.hits / fading + prompt.hits;
        self.near_misses = self.near_misses / fading + prompt.near_misses;
    }

    /// The shortage that follows on a `lasting` one.
    pub(super) fn shortage(&self, lasting: Shortage, room: u64) -> Shortage {
        let if_lost = |blocks| match blocks {
            _ if blocks > room / SEVERE_SHARE => Shortage::Severe,
            _ if blocks > room / MILD_SHARE => Shortage::Mild,
            _ => Shortage::None,
        };
        lasting.clamp(if_lost(self.near_misses), if_lost(self.near_misses + self.hits))
    }
}
