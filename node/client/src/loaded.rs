//! Loaded blocks: pinned, readable in place.

use std::sync::Arc;

use weft_attach::{InnerEnd, LoadedSlot, LoadedUsable, Region, SlotReader, SlotRef, Source};

use crate::link::Link;

/// A pinned block of the arena. Dropping it releases the pin, in a batch with others that are dropped at about the same
/// time.
#[derive(Debug)]
pub struct LoadedBlock {
    link: Arc<Link>,
    /// Only `None` in `drop`: the borrow must end before the pin is released.
    reader: Option<SlotReader>,
    slot: SlotRef,
    source: Source,
}

/// A usable prefix.
#[derive(Debug, Default)]
pub struct LoadedPrefix {
    /// From the first one that was not skipped.
    pub blocks: Vec<LoadedBlock>,
    /// Slots of the tails at their end, in the order of [`weft_types::HitRule::slots`].
    pub tails: Vec<LoadedBlock>,
    /// Number of leading blocks that exist anywhere, with or without tails.
    pub matched: usize,
    /// Length of the usable prefix from token 0 that the node has in its own tiers.
    pub stored: usize,
    /// Whether it is known to have room for the skipped blocks after those.
    pub has_room: bool,
    /// Set if the prefix ends inside the last of its blocks.
    pub inner_end: Option<InnerEnd>,
}

impl LoadedPrefix {
    /// Takes the answer to a request for `asked` blocks: all of it, or nothing.
    pub(crate) fn new(link: &Arc<Link>, answer: LoadedUsable, asked: usize) -> Self {
        let slots = answer.blocks.len() + answer.tails.len();
        let blocks = LoadedBlock::run(link, answer.blocks, asked);
        let tails = LoadedBlock::run(link, answer.tails, slots);
        match blocks.len() + tails.len() == slots {
            true => Self {
                stored: blocks.len(),
                has_room: false,
                inner_end: None,
                blocks,
                tails,
                matched: asked.min(answer.matched as usize),
            },
            false => Self::default(),
        }
    }
}

impl From<Vec<LoadedBlock>> for LoadedPrefix {
    fn from(blocks: Vec<LoadedBlock>) -> Self {
        Self { matched: blocks.len(), stored: blocks.len(), blocks, ..Self::default() }
    }
}

impl LoadedBlock {
    /// Takes up to `max` leading slots of an answer, as far as they can be read, and releases the others.
    pub(crate) fn run(link: &Arc<Link>, slots: Vec<LoadedSlot>, max: usize) -> Vec<Self> {
        let mut run = Vec::with_capacity(slots.len());
        for &LoadedSlot { slot, source } in slots.iter().take(max) {
            match link.region().read(slot.slot) {
                Ok(reader) => run.push(Self { link: Arc::clone(link), reader: Some(reader), slot, source }),
                Err(error) => {
                    tracing::error!(%error,
                        "the daemon returned a slot that this process is writing to: treating the block as a miss");
                    break;
                }
            }
        }
        for block in &slots[run.len()..] {
            link.release(block.slot);
        }
        run
    }

    /// The block's bytes, read-only, valid while this lives.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.reader.as_deref().unwrap_or_default()
    }

    /// The memory that the block lies in, for copying it to a device.
    #[must_use]
    pub fn region(&self) -> &Arc<Region> {
        self.link.region()
    }

    /// Where the block came from.
    #[must_use]
    pub fn source(&self) -> Source {
        self.source
    }
}

impl AsRef<[u8]> for LoadedBlock {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl Drop for LoadedBlock {
    fn drop(&mut self) {
        self.reader = None;
        self.link.release(self.slot);
    }
}
