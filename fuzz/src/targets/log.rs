//! The metadata log as a member reads it: records with arbitrary contents, followed by arbitrary bytes.

use weft_metadata::testing;

pub(super) fn check(input: (u8, u16, &[u8])) {
    let (kind, length, bytes) = input;
    let (payload, rest) = bytes.split_at(bytes.len().min(length.into()));
    let mut segment = testing::log_record(kind, payload);
    segment.extend_from_slice(rest);
    let (records, sound) = testing::read_log(&segment);
    // Records of unknown kinds are not read, but those before them are.
    assert!(records >= 1 && sound <= records);
}
