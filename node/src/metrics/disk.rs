//! Counters of the disk tier: blocks written and read.

use weft_types::by_label;

by_label! {
    /// Blocks offered to the disk tier, by outcome.
    pub(crate) struct Demotions("weft_node_demotions_total"; "outcome") {
        stored,
        /// The block was on disk already.
        present,
        /// The block was not seen twice, and the drive has no unused room.
        unearned,
        /// The budget of writes is spent, or is kept for blocks that are likelier to be read.
        over_budget,
        /// A drive of another node has the block.
        at_peer,
        /// The block does not fit into a segment.
        refused,
        /// The device failed.
        failed,
        /// The block was evicted from host memory before it could be written: blocks were stored faster than that.
        missed,
    }
}

by_label! {
    /// Blocks to read from the disk tier into host memory, by outcome.
    pub(crate) struct Promotions("weft_node_promotions_total"; "outcome") {
        landed,
        /// The block was gone, or damaged.
        lost,
        /// The read did not start before the deadline.
        late,
        /// No slot could be freed.
        space,
        /// Too many reads were queued.
        busy,
    }
}
