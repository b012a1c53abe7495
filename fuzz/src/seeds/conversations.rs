//! A frame of a node's journal of conversations.

use weft_conversations::{Change, NodeNumber, Table};
use weft_types::{BlockHash, Conversation, codec};

use super::Seed;

pub(super) fn seeds() -> Vec<Seed> {
    let mut table = Table::default();
    let mut changes = Vec::new();
    for (end, replaces) in [(17, None), (19, Some(17)), (18, None)] {
        let blocks = (0..end).map(|number| BlockHash::from_bytes([number; 32])).collect();
        let turn = Conversation {
            end: end.into(),
            replaces,
            chunks: (0..end.into()).collect(),
            blocks,
            ..Conversation::default()
        };
        table.add(turn, NodeNumber::default(), |change| changes.push(change));
    }
    changes.push(Change::Renewed(19));
    vec![Seed { target: "conversations", name: "turns", bytes: codec::encode(&changes) }]
}
