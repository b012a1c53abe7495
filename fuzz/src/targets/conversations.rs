//! A node's journal of conversations: whatever it says, the table can be searched, and is empty once all are removed.

use weft_conversations::Table;
use weft_types::Checksum;

pub(super) fn check(bytes: &[u8]) {
    // A frame has a checksum, which a fuzzer does not guess.
    let head = [*b"WEFTCNV1", (bytes.len() as u64).to_le_bytes(), Checksum::of(bytes).get().to_le_bytes()];
    for file in [&[head.as_flattened(), bytes].concat(), bytes] {
        let mut table = Table::default();
        drop(weft_node::read_conversations(file, None, &mut |change| table.apply(change)));
        for record in table.snapshot().0 {
            let conversation = record.conversation();
            assert!(record.common_chunks(&conversation.chunks) == record.chunks() && !record.cues().is_empty());
            _ = table.most_alike(conversation.key, &conversation.chunks);
            table.remove(conversation.id());
        }
        assert_eq!(table.bytes(), 0);
    }
}
