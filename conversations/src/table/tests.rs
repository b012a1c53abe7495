//! Tests with conversations that have a block for each chunk.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;

/// `parts`: texts, each with its number of chunks.
fn conversation(parts: &[(u32, usize)]) -> Conversation {
    let mut chunks = Vec::new();
    let mut end = 0;
    for text in parts.iter().flat_map(|(text, count)| std::iter::repeat_n(text, *count)) {
        end = xxh3_64_with_seed(&text.to_le_bytes(), end);
        chunks.push(end);
    }
    let block = |chunk: &u64| BlockHash::from_bytes(chunk.to_le_bytes().repeat(4).try_into().unwrap());
    Conversation { end, blocks: chunks.iter().map(block).collect(), chunks, ..Conversation::default() }
}

fn table(conversations: impl IntoIterator<Item = Conversation>) -> Table {
    let mut table = Table::default();
    for conversation in conversations {
        table.add(conversation, NodeNumber::default(), drop);
    }
    table
}

fn all(table: &Table) -> Vec<Conversation> {
    table.snapshot().0.iter().map(|record| record.conversation()).collect()
}

#[test]
fn a_question_on_a_long_document_takes_a_kilobyte() {
    let questions = |count| table((1..=count).map(|question| conversation(&[(0, 1_560), (question, 1)]))).bytes();
    assert!(questions(101) - questions(1) < 100 << 10);
}

#[test]
fn a_block_takes_less_than_64_bytes() {
    let prompts = table((1..=100).map(|text| conversation(&[(0, 32), (text, 85)])));
    assert!(prompts.bytes() < 100 * 85 * 64, "{}", prompts.bytes() / 8_500);
}

#[test]
fn a_short_document_is_found_behind_a_common_system_prompt() {
    let table = table((1..10).map(|document| conversation(&[(0, 17), (document, 3), (20, 2)])));
    let asked = conversation(&[(0, 17), (5, 3), (21, 2)]).chunks;
    assert_eq!(table.most_alike(0, &asked).unwrap().common_chunks(&asked), 20);
    assert!(table.most_alike(1, &asked).is_none());
}

#[test]
fn the_longest_conversation_outlives_its_table() {
    let long = conversation(&[(0, Conversation::CHUNKS_MAX)]);
    let snapshot = table([long.clone()]).snapshot();
    assert_eq!(snapshot.0[0].conversation(), long);
    std::thread::Builder::new().stack_size(64 << 10).spawn(|| drop(snapshot)).unwrap().join().unwrap();
}

#[test]
fn followers_do_not_get_a_renewed_conversation_again() {
    let mut table = table([1, 2].map(|text| conversation(&[(0, 20), (text, 20)])));
    let first = conversation(&[(0, 20), (1, 20)]);
    assert_eq!(table.oldest(), Some((first.id(), Some(first.blocks[31]))));
    assert_eq!([table.latest(u64::MAX), table.latest(3_000)], [(0, true), (1, false)]);
    table.apply(Change::Renewed(first.id()));
    assert!(table.added_from(2).is_none() && table.oldest().unwrap().0 != first.id());
    assert_eq!(table.latest(u64::MAX), (0, false));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(89), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn a_table_equals_its_journal_finds_all_that_it_has_and_leaves_nothing_behind(
        steps in prop::collection::vec((0..5_u8, prop::collection::vec(0..3_u32, 1..5)), 1..60),
    ) {
        let mut table = Table::default();
        let mut replayed = Table::default();
        for (step, texts) in steps {
            let parts: Vec<_> = texts.iter().map(|text| (*text, 5 + 11 * *text as usize)).collect();
            match (step, table.oldest()) {
                (0 | 1, Some((id, _))) => {
                    let change = if step == 0 { Change::Removed(id) } else { Change::Renewed(id) };
                    table.apply(change.clone());
                    replayed.apply(change);
                }
                _ => {
                    let replaces = (step == 2).then(|| conversation(&parts[..parts.len() - 1]).end);
                    let added = Conversation { replaces, ..conversation(&parts) };
                    table.add(added.clone(), NodeNumber::default(), |change| replayed.apply(change));
                    prop_assert_eq!(table.get(added.id()).unwrap().conversation(), added);
                }
            }
            for Conversation { chunks, .. } in all(&table) {
                prop_assert!(table.most_alike(0, &chunks).unwrap().common_chunks(&chunks) + STRIDE > chunks.len());
            }
        }
        let mut copied = Table::default();
        for change in table.snapshot().changes() {
            copied.apply(change);
        }
        prop_assert_eq!([all(&replayed), all(&copied)], [all(&table), all(&table)]);
        while let Some((id, _)) = table.oldest() {
            table.remove(id);
        }
        prop_assert_eq!(table.bytes(), 0);
    }
}
