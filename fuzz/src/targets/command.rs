//! Entries of the replicated log: each is refused, or applied by every member in the same way. The resulting state
//! survives a snapshot.

use weft_metadata_state::{Command, Directory};

/// Maximum number of entries in one log: enough for a join, an endpoint, tenants, leases and reports.
const ENTRIES_MAX: usize = 32;

/// Splits the input into pieces, each of which is preceded by its length in two bytes.
fn entries(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first_chunk()?;
        let (entry, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
        input = rest;
        Some(entry)
    })
}

pub(super) fn check(input: &[u8]) {
    let mut one = Directory::new();
    let mut other = Directory::new();
    for (index, bytes) in (1..).zip(entries(input).take(ENTRIES_MAX)) {
        let Ok(command) = Command::decode(bytes) else { continue };
        assert_eq!(Command::decode(&command.encode()).expect("what was encoded is decoded"), command);
        one.apply_at(index, command.clone());
        other.apply_at(index, command);
    }
    assert_eq!(one.fingerprint(), other.fingerprint());
    let snapshot = one.snapshot();
    let restored = Directory::restore(&snapshot[..]).expect("a member reads its own snapshot");
    assert_eq!(restored.fingerprint(), one.fingerprint());
}
