//! Where prefetched blocks have come from. The load that follows finds them in memory, but a drive or a peer had them.

use lru::LruCache;
use parking_lot::Mutex;
use weft_attach::Source;
use weft_store::PinnedBlock;
use weft_types::BlockHash;

/// Most blocks, in 4 MB: those of all prefetches that run at once, with 128,000 tokens each.
const BLOCKS_MAX: usize = 1 << 16;

/// The sources of blocks that no engine has loaded yet, by their names.
#[derive(Debug)]
pub(crate) struct Prefetched(Mutex<LruCache<u64, Option<Source>>>);

impl Default for Prefetched {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl Prefetched {
    /// These blocks are about to be prefetched, unless they are here.
    pub(crate) fn expect(&self, blocks: &[BlockHash]) {
        let mut sources = self.0.lock();
        for block in blocks {
            sources.get_or_insert(block.name(), || None);
            if sources.len() > BLOCKS_MAX {
                sources.pop_lru();
            }
        }
    }

    /// A block has arrived.
    pub(super) fn land(&self, block: &BlockHash, source: Source) {
        if let Some(expected) = self.0.lock().peek_mut(&block.name()) {
            *expected = Some(source);
        }
    }

    /// Corrects the sources of a `run` of these blocks that an engine gets. It computes the others.
    pub(crate) fn claim(&self, blocks: &[BlockHash], run: &mut [(PinnedBlock, Source)]) {
        let mut sources = self.0.lock();
        for (at, block) in blocks.iter().enumerate() {
            if let (Some(source), Some((_, found))) = (sources.pop(&block.name()).flatten(), run.get_mut(at)) {
                *found = source;
            }
        }
    }
}
