//! The blocks that a clear drops.

use std::collections::HashSet;
use std::sync::Arc;

use weft_store::disk::DiskTier;
use weft_store::{Arena, Cleared, LeasedKeys};
use weft_types::{BlockHash, Checksum, ContractId, IndexKey};

/// The blocks to drop. The default is all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// If empty, all.
    pub(crate) contracts: Vec<Checksum>,
    pub(crate) wanted: Option<Arc<HashSet<IndexKey>>>,
    pinned: Arc<LeasedKeys>,
}

impl Selection {
    pub(crate) fn new(contracts: &[ContractId], blocks: Option<&[IndexKey]>, pinned: Arc<LeasedKeys>) -> Self {
        Self {
            contracts: contracts.iter().map(|contract| contract.checksum()).collect(),
            wanted: blocks.map(|blocks| Arc::new(blocks.iter().copied().collect())),
            pinned,
        }
    }

    /// Whether it drops this block.
    pub(crate) fn drops(&self, block: &BlockHash, contract: Checksum) -> bool {
        self.has_contract(contract) && self.has_block(block) && !self.is_pinned(block)
    }

    /// Keys that it holds in memory.
    pub(crate) fn keys(&self) -> usize {
        self.wanted.as_ref().map_or(0, |wanted| wanted.len()) + self.pinned.len()
    }

    /// Drops them from a drive. Only pinned blocks count as kept.
    pub(crate) fn drop_from_drive(&self, drive: &DiskTier) -> Cleared {
        let is_asked = |block: &BlockHash, contract| self.has_contract(contract) && self.has_block(block);
        drive.clear(is_asked, |block| self.is_pinned(block))
    }

    /// The same for an arena.
    pub(crate) fn drop_from_arena(&self, arena: &Arena) -> Cleared {
        if !self.has_contract(arena.contract().id().checksum()) {
            return Cleared::default();
        }
        let mut kept = 0;
        let cleared = arena.clear(|block| {
            let is_pinned = self.has_block(block) && self.is_pinned(block);
            kept += u64::from(is_pinned);
            is_pinned || !self.has_block(block)
        });
        Cleared { kept, ..cleared }
    }

    fn has_contract(&self, contract: Checksum) -> bool {
        self.contracts.is_empty() || self.contracts.contains(&contract)
    }

    fn has_block(&self, block: &BlockHash) -> bool {
        self.wanted.as_ref().is_none_or(|wanted| wanted.contains(&block.index_key()))
    }

    fn is_pinned(&self, block: &BlockHash) -> bool {
        self.pinned.contains(&block.index_key())
    }
}
