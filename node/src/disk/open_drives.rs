//! The stores of several drives, used as one. A block is on one of them at most.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_store::disk::{DiskHeld, DiskTier, SegmentHeld};
use weft_store::{Account, Tenants};
use weft_types::{BlockHash, Checksum};

/// The stores of the drives that were in use at one moment.
#[derive(Clone, Debug)]
pub(crate) struct OpenDrives(Vec<Arc<DiskTier>>);

impl OpenDrives {
    /// `None` if there are none.
    pub(super) fn of(tiers: impl Iterator<Item = Arc<DiskTier>>) -> Option<Self> {
        let tiers: Vec<_> = tiers.collect();
        (!tiers.is_empty()).then_some(Self(tiers))
    }

    /// The store of each.
    pub(crate) fn each(&self) -> &[Arc<DiskTier>] {
        &self.0
    }

    /// See [`DiskTier::contains`].
    pub(crate) fn contains(&self, block: &BlockHash) -> bool {
        self.0.iter().any(|tier| tier.contains(block))
    }

    /// See [`DiskTier::remove`].
    pub(crate) fn remove(&self, block: &BlockHash) -> bool {
        self.0.iter().any(|tier| tier.remove(block))
    }

    /// See [`DiskTier::knows_contract`].
    pub(crate) fn knows_contract(&self, contract: Checksum) -> bool {
        self.0.iter().any(|tier| tier.knows_contract(contract))
    }

    /// Totals of all.
    pub(crate) fn held(&self) -> DiskHeld {
        let mut all = DiskHeld::default();
        for held in self.0.iter().map(|tier| tier.held()) {
            all.blocks += held.blocks;
            all.bytes += held.bytes;
            all.saved_bytes += held.saved_bytes;
            all.segments += held.segments;
            all.failed_segments += held.failed_segments;
            all.index_bytes += held.index_bytes;
        }
        all
    }

    /// See [`DiskTier::uses`].
    pub(crate) fn uses(&self, tenants: &Tenants) -> BTreeMap<Account, u64> {
        let mut all = BTreeMap::new();
        for (account, bytes) in self.0.iter().flat_map(|tier| tier.uses(tenants)) {
            *all.entry(account).or_insert(0) += bytes;
        }
        all
    }

    /// The segments of one drive after another.
    pub(crate) fn segments(&self) -> Vec<SegmentHeld> {
        self.0.iter().flat_map(|tier| tier.segments()).collect()
    }
}
