//! A node's record of its drives: each is refused, or gives a balance of writes within its limits.

use weft_node::DriveRecord;

pub(super) fn check(bytes: &[u8]) {
    if let Ok(record) = serde_json::from_slice::<DriveRecord>(bytes) {
        assert!((-1.0..=1.0).contains(&record.budget().balance_days()));
    }
}
