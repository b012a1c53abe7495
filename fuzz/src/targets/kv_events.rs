//! KV cache events of an engine: each is refused, or applied in bounded memory. The number of resident blocks always
//! matches the reported changes.

use std::collections::BTreeSet;

use weft_events::{Batch, BlockChange, DeviceBlocks};
use weft_types::{BlockSize, ModelKey};

/// Splits the input into pieces, each of which is preceded by its length in two bytes.
fn batches(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first_chunk()?;
        let (batch, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
        input = rest;
        Some(batch)
    })
}

pub(super) fn check(input: &[u8]) {
    let key = ModelKey { block_tokens: BlockSize::new(16).expect("16 is a size of blocks"), ..ModelKey::default() };
    let mut blocks = DeviceBlocks::new(key);
    let mut changes = Vec::new();
    let mut resident = BTreeSet::new();
    for bytes in batches(input) {
        let Ok(batch) = Batch::decode(bytes) else { continue };
        for event in batch.events {
            blocks.apply(event, &[], &mut changes);
        }
        for change in changes.drain(..) {
            match change {
                BlockChange::Stored(hash) => assert!(resident.insert(hash), "stored twice"),
                BlockChange::Removed(hash) => assert!(resident.remove(&hash), "removed, and was not there"),
            }
        }
        assert_eq!(resident.len(), blocks.resident());
    }
}
