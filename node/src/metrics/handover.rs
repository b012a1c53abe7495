//! Metrics of blocks that are transferred between nodes before they are requested.

use weft_types::by_label;

by_label! {
    /// Blocks that this node offered to peers before they were requested there, by outcome.
    pub(crate) struct Handovers("weft_node_handed_over_blocks_total"; "outcome") {
        /// The peer has the block now.
        taken,
        /// The peer does not have the block.
        refused,
        /// The peer did not answer, or could not be reached.
        failed,
    }
}

by_label! {
    /// Offers of blocks by peers and operators, by answer.
    pub(crate) struct Offers("weft_node_offers_total"; "answer") {
        taken,
        /// Accepted in part at most: the rest would have replaced blocks that are worth more.
        no_room,
        /// No engine of that contract has attached here.
        unknown_contract,
        /// Too many other offers were being accepted.
        busy,
        /// This node drains, too.
        draining,
    }
}

by_label! {
    /// Blocks that were about to be evicted here, and were offered to a peer that lends memory, by outcome.
    pub(crate) struct Lodgings("weft_node_lodged_blocks_total"; "outcome") {
        /// The peer has the block now.
        taken,
        /// The peer had no room for it, or its tenant none there.
        refused,
        /// The peer was busy, or did not answer.
        failed,
    }
}
