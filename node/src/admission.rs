//! The admission rule of the disk tier or of the object tier, for a tier of some size.

use weft_store::disk::{Admission, AdmissionRule};
use weft_types::ByteSize;

/// Assumed size of a block, for how many evicted ones to remember: 256 KiB. Smaller ones are forgotten sooner.
const REMEMBERED_BLOCK: u64 = 256 << 10;

/// Evicted blocks to remember: at least 64 Ki, which take 256 KiB of memory; at most 16 Mi, which take 64 MiB.
const REMEMBERED: (u64, u64) = (64 << 10, 16 << 20);

/// Memory for each of these, in bytes.
const REMEMBERED_BYTES: u64 = 4;

/// The rule for a tier of this size.
pub(crate) fn rule(which: AdmissionRule, size: ByteSize) -> Admission {
    Admission::new(which, usize::try_from(memory(which, size) / REMEMBERED_BYTES).unwrap_or(usize::MAX))
}

/// Memory that [`rule`] takes.
pub(crate) fn memory(which: AdmissionRule, size: ByteSize) -> u64 {
    match which {
        AdmissionRule::All => 0,
        AdmissionRule::Likeliest | AdmissionRule::SeenTwice => remembered(size) * REMEMBERED_BYTES,
    }
}

fn remembered(size: ByteSize) -> u64 {
    (size.bytes() / REMEMBERED_BLOCK).clamp(REMEMBERED.0, REMEMBERED.1)
}
