//! Reports the blocks of failed drives as removed, a few segments at a time. Otherwise, the directory would have to be
//! repaired with the blocks of all other drives.

use std::sync::Arc;

use weft_store::disk::DiskTier;

/// Blocks that a step removes, at the least: 8,192, of which several fit into one call to metadata.
const STEP_BLOCKS: usize = 1 << 13;

/// The stores of failed drives whose blocks are still listed.
#[derive(Debug, Default)]
pub(super) struct Withdrawal {
    /// Each with the segments whose blocks are still to be removed.
    stores: Vec<(Arc<DiskTier>, Vec<u32>)>,
}

impl Withdrawal {
    pub(super) fn add(&mut self, tier: Arc<DiskTier>) {
        let segments = tier.segments().into_iter().map(|held| held.segment).collect();
        self.stores.push((tier, segments));
    }

    /// The stores. Their changes count like those of drives in use.
    pub(super) fn tiers(&self) -> impl Iterator<Item = Arc<DiskTier>> {
        self.stores.iter().map(|(tier, _)| Arc::clone(tier))
    }

    /// Removes the next blocks.
    pub(super) fn step(&mut self) {
        let mut removed = 0;
        for (tier, segments) in &mut self.stores {
            while removed < STEP_BLOCKS
                && let Some(segment) = segments.pop()
            {
                removed += tier.forget_segment(segment);
            }
        }
    }

    /// Drops the stores that are done, after their changes were taken. Returns `false` if one had blocks left: a write
    /// that was under way has moved them.
    pub(super) fn drop_done(&mut self) -> bool {
        let done = self.stores.extract_if(.., |(_, segments)| segments.is_empty());
        done.filter(|(tier, _)| tier.held().blocks > 0).count() == 0
    }
}
