//! Neither a damaged disk, where every block could cause a warning, nor a removed tenant floods the log.

#![expect(clippy::unwrap_used, reason = "a helper of tests that cannot go on fails the test")]

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use weft_store::disk::format::{Space, StoreId};
use weft_store::disk::{Compression, DiskBlock, DiskOptions, DiskTier, FileDevice};
use weft_store::{AtRestKeys, AtRestSecrets};
use weft_types::{AtRestSecret, BlockHash, ByteSize, Checksum, Owner, Salt};

const BLOCKS: u8 = 20;
const BLOCK_BYTES: usize = 4096;
const ACME: Owner = Owner::from_bytes([1; 8]);

thread_local! {
    /// Number of warnings that this thread has logged.
    static WARNINGS: Cell<usize> = const { Cell::new(0) };
}

struct Warnings;

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }

    fn event(&self, _: &Event<'_>) {
        WARNINGS.set(WARNINGS.get() + 1);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Stores blocks, lets `harm` damage their folder, and reads them all. Returns how many were dropped, and how many
/// warnings were logged.
fn dropped_and_warned(keys: &Arc<AtRestKeys>, harm: impl FnOnce(&Path)) -> (usize, usize) {
    let folder = tempfile::tempdir().unwrap();
    let options = DiskOptions {
        owner: "n1".parse().unwrap(),
        fresh_id: StoreId([3; 16]),
        size: ByteSize::from_mib(2),
        blocks_max: u64::MAX,
        segment_bytes: Some(ByteSize::from_bytes(256 << 10)),
        keys: Some(Arc::clone(keys)),
        rewrite_percent: 0,
        compression: Compression::Always,
    };
    let device = Arc::new(FileDevice::open(folder.path()).unwrap());
    let (tier, mut writer) = DiskTier::open(device, options, Box::new(|| {})).unwrap();
    let space = Space { contract: Checksum::from_u64(1), parts: vec![BLOCK_BYTES as u64] };
    let bytes = [7; BLOCK_BYTES];
    let hash = |number| BlockHash::from_bytes([number; 32]);
    let checksum = Checksum::of(&bytes);
    let block = |number| DiskBlock { block: hash(number), owner: ACME, checksum, space: &space, bytes: &bytes };
    assert_eq!(writer.append(&(0..BLOCKS).map(block).collect::<Vec<_>>()).unwrap().stored, usize::from(BLOCKS));
    harm(folder.path());
    let before = WARNINGS.get();
    for number in 0..BLOCKS {
        assert_eq!(tier.read(&hash(number), &space, &mut [0; BLOCK_BYTES]), None);
    }
    (usize::from(BLOCKS) - tier.held().blocks, WARNINGS.get() - before)
}

#[test]
fn many_lost_blocks_cause_few_warnings_or_none() {
    // A subscriber of this thread alone gets no events from a place that another test's thread has reached first.
    tracing::subscriber::set_global_default(Warnings).unwrap();
    let keys = Arc::new(AtRestKeys::awaiting_secrets([9; 32]));
    keys.set_secrets([(ACME, Some(AtRestSecret::of(&Salt::from_bytes([5; 32]))))].into());
    let damage = |folder: &Path| {
        let segment = folder.join("segment-00000000");
        let bytes = fs::metadata(&segment).unwrap().len();
        fs::write(&segment, vec![0; usize::try_from(bytes).unwrap()]).unwrap();
    };
    assert_eq!(dropped_and_warned(&keys, damage), (20, 5), "of the 1st, 2nd, 4th, 8th and 16th");
    assert_eq!(dropped_and_warned(&keys, |_| keys.set_secrets(AtRestSecrets::new())), (20, 0));
}
