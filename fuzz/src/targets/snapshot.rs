//! Snapshots of the directory: each is refused, or restored to a directory whose own snapshot gives the same state.

use weft_metadata_state::Directory;

pub(super) fn check(bytes: &[u8]) {
    if let Ok(directory) = Directory::restore(bytes) {
        let again = Directory::restore(&directory.snapshot()[..]).expect("a member reads its own snapshot");
        assert_eq!(again.fingerprint(), directory.fingerprint());
    }
}
