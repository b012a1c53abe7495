//! Fixtures for the tests of several files.

use std::sync::Arc;
use std::time::Duration;

use prometheus::Registry;
use tokio_util::task::TaskTracker;
use weft_store::{Arena, MemoryBudget};
use weft_types::{BlockHash, ByteSize, Checksum, Contract, ModelKey, Owner};

use crate::arenas::{ArenaError, ArenaLease, Arenas};
use crate::fetch::{FetchTimeouts, Fetcher};
use crate::metrics::Metrics;

/// Two datagrams and a few bytes.
pub(crate) const BLOCK_BYTES: u64 = 20_001;

/// Timeout for operations that should succeed. Longer than any of them takes.
pub(crate) const LONG: Duration = Duration::from_secs(20);

/// A contract with blocks of this size.
pub(crate) fn contract(block_bytes: u64) -> Contract {
    Contract::of_one_rank(ModelKey::default(), block_bytes)
}

/// The contract of a model.
pub(crate) fn contract_of(model: &str) -> Contract {
    let mut contract = contract(4096);
    contract.model_key.model = model.into();
    contract
}

/// Arenas with so much memory, all of which one contract may have, and without a tier below.
pub(crate) fn arenas(mib: u64) -> Arc<Arenas> {
    let memory = ByteSize::from_mib(mib);
    Arenas::new(MemoryBudget::new(memory), memory, Arc::new(|| {}), false)
}

/// Attaches an engine of a model as soon as there is memory.
pub(crate) fn attach(arenas: &Arc<Arenas>, model: &str) -> ArenaLease {
    loop {
        match arenas.attach(&contract_of(model), &[]) {
            Err(ArenaError::NotYetFree) => std::thread::yield_now(),
            attached => return attached.unwrap(),
        }
    }
}

/// Has an engine of a model ask for memory. Returns whether others have to let go of it first.
pub(crate) fn has_to_wait(arenas: &Arc<Arenas>, model: &str) -> bool {
    matches!(arenas.attach(&contract_of(model), &[]), Err(ArenaError::NotYetFree))
}

/// Size of an arena in MiB.
pub(crate) fn mib(arena: &ArenaLease) -> u64 {
    arena.region().geometry().region_bytes() >> 20
}

pub(crate) fn hash(number: u32) -> BlockHash {
    let mut bytes = [7; BlockHash::LEN];
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    BlockHash::from_bytes(bytes)
}

pub(crate) fn prefix(blocks: u32) -> Vec<BlockHash> {
    (0..blocks).map(hash).collect()
}

/// The content that [`store`] writes.
pub(crate) fn bytes_of(block: &BlockHash) -> Vec<u8> {
    (0..BLOCK_BYTES).map(|at| block.as_bytes()[0] ^ at.to_le_bytes()[0]).collect()
}

pub(crate) fn store(arena: &Arc<Arena>, blocks: &[BlockHash]) {
    for (block, slot) in blocks.iter().zip(arena.reserve(Owner::NOBODY, blocks)) {
        let bytes = bytes_of(block);
        let mut slot = slot.unwrap();
        slot.write_at(0, &bytes).unwrap();
        drop(slot.commit(Checksum::of(&bytes)));
    }
}

/// Timeouts that no test reaches.
pub(crate) const TIMEOUTS: FetchTimeouts = FetchTimeouts { fetch: LONG, stall: LONG, lookup: LONG, pause: LONG };

/// A fetcher without sources.
pub(crate) fn fetcher() -> Arc<Fetcher> {
    Fetcher::new(None, None, None, TIMEOUTS, Metrics::register(&Registry::new()), TaskTracker::new())
}
