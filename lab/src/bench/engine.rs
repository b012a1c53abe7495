//! A simulated engine for benches: its configuration, its memory, and blocks to store.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use weft_attach::{Geometry, Region};
use weft_node_client::AttachConfig;
use weft_store::{Arena, MemoryBudget};
use weft_types::{BlockHash, ByteSize, Contract, Incarnation, ModelKey};

/// A distinct block hash for each number.
pub(crate) fn block(number: u64) -> BlockHash {
    BlockHash::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
}

/// Configuration of an engine with one rank and blocks of `block_bytes`, which attaches to the node in `folder`.
pub(crate) fn attach_config(folder: &Path, block_bytes: usize, deadline: Duration) -> anyhow::Result<AttachConfig> {
    Ok(AttachConfig {
        socket: folder.join("socket/node.sock"),
        endpoint: "bench".parse()?,
        url: "http://127.0.0.1:1".to_owned(),
        incarnation: Incarnation::new(1),
        contract: contract(block_bytes),
        deadline,
    })
}

/// An arena of `slots` blocks, with all pages faulted in.
pub(crate) fn arena(block_bytes: usize, slots: usize) -> anyhow::Result<Arc<Arena>> {
    let bytes = (block_bytes * slots) as u64;
    let region = Region::create("weft-bench", Geometry::fit(block_bytes as u64, bytes)?)?;
    let share = MemoryBudget::new(ByteSize::from_bytes(bytes)).take(ByteSize::from_bytes(bytes))?;
    let arena = Arena::new(contract(block_bytes), region, share, Box::new(|| {}));
    Arena::populate(&Arc::downgrade(&arena), || true)?;
    Ok(arena)
}

/// Contract for one rank and blocks of `block_bytes`.
fn contract(block_bytes: usize) -> Contract {
    let model_key =
        ModelKey { model: "bench".to_owned(), layout: format!("bench:{block_bytes}"), ..ModelKey::default() };
    Contract::of_one_rank(model_key, block_bytes as u64)
}
