//! Messages between members of the metadata group: each is refused or decoded.

use weft_metadata::testing;

pub(super) fn check(input: (u8, &[u8])) {
    let (method, bytes) = input;
    let _ = testing::is_raft_message(u16::from(method), bytes);
}
