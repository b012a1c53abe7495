//! Tests against the golden vectors of *weft block hash v1*.

use std::collections::BTreeMap;

use serde::Deserialize;
use weft_types::{BlockHash, BlockHasher, BlockSize, Chained, HitRule, ModelKey};

#[derive(Deserialize)]
struct Vectors {
    cases: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    model_key: ModelKey,
    tokens: Vec<u32>,
    extra: BTreeMap<String, Vec<String>>,
    canonical_bytes: String,
    seed: String,
    block_hashes: Vec<String>,
}

/// Hashes a prompt block by block. `extra` maps block numbers to their extra keys.
fn by_block(hasher: &BlockHasher, tokens: &[u32], extra: &BTreeMap<usize, Vec<Vec<u8>>>) -> Vec<BlockHash> {
    let mut parent = Chained::ROOT;
    let hash = |(number, block): (usize, &[u32])| {
        parent = hasher.block(&parent, block, extra.get(&number).map_or(&[], Vec::as_slice));
        parent.hash
    };
    tokens.chunks_exact(hasher.block_size().tokens()).enumerate().map(hash).collect()
}

#[test]
fn every_vector_is_reproduced() {
    let vectors: Vectors = serde_json::from_str(include_str!("data/block_hash.json")).unwrap();
    assert!(vectors.cases.len() >= 10);
    for case in vectors.cases {
        let hasher = BlockHasher::new(&case.model_key);
        let extra = case
            .extra
            .iter()
            .map(|(block, keys)| (block.parse().unwrap(), keys.iter().map(|key| hex::decode(key).unwrap()).collect()))
            .collect();
        let hashes: Vec<String> = by_block(&hasher, &case.tokens, &extra).iter().map(ToString::to_string).collect();
        assert_eq!(hex::encode(case.model_key.canonical()), case.canonical_bytes, "{}", case.name);
        assert_eq!(hex::encode(hasher.seed()), case.seed, "{}", case.name);
        assert_eq!(hashes, case.block_hashes, "{}", case.name);
    }
}

/// The names were computed by SGLang 0.5.23, with `get_storage_hash_str(RadixKey(array("q", range(1, 9)),
/// cache_salt=SALT), page_size=4)` of `sglang.srt.mem_cache.utils`.
#[test]
fn blocks_are_found_by_the_names_that_sglang_gives_them() {
    const NAMES: [(&str, &str, &str); 2] = [
        (
            "",
            "cf97adeedb59e05bfd73a2b4c2a8885708c4f4f70c84c64b27120e72ab733b72",
            "4ebfa8a1f3c341517621838c6e1b9aa350307e3f00b3cbd1a07ef740f54396d6",
        ),
        (
            "a tenant's",
            "9ff7bd684f676dd865d74d3abad4ccf1fa90fa2b7a1f9fbf434a23c6a9b7efa1",
            "ec78cf29820a14095f14baea34298ee310e7f67ecd4922183db8b1965d7a1db9",
        ),
    ];
    let layout = "sglang-hicache-1:bfloat16".to_owned();
    let block_tokens = BlockSize::new(4).unwrap();
    let key = ModelKey { layout, block_tokens, ..ModelKey::default() };
    let connector = BlockHasher::new(&key);
    let tokens = [1, 2, 3, 4, 5, 6, 7, 8, 9];
    for (salt, first, second) in NAMES {
        let stored = [first, second].map(|name| connector.named(name.as_bytes()));
        let hasher = BlockHasher::new(&key.with_salt(salt));
        assert_eq!(hasher.prefix(&tokens), stored, "as a router looks for them");
        assert_eq!(by_block(&hasher, &tokens, &BTreeMap::new()), stored, "as KV events are followed");
    }
}

proptest::proptest! {
    #[test]
    fn a_growing_prefix_hashes_as_the_whole_prompt(tokens: Vec<u32>, cuts: Vec<u8>) {
        let hasher = BlockHasher::new(&ModelKey { block_tokens: BlockSize::new(4).unwrap(), ..ModelKey::default() });
        let mut prefix = hasher.growing_prefix();
        let mut rest = tokens.as_slice();
        for cut in cuts {
            let (head, tail) = rest.split_at(usize::from(cut).min(rest.len()));
            prefix.extend(head);
            rest = tail;
        }
        prefix.extend(rest);
        proptest::prop_assert_eq!(prefix.hashes(), by_block(&hasher, &tokens, &BTreeMap::new()));
    }
}

/// The hashes are those of `weft_kv.tails.slot_hash`.
#[test]
fn slots_are_numbered_through_the_tails_in_the_order_of_the_layout() {
    let rule = HitRule::parse("l:tails2x16+1x1").unwrap();
    let slots: Vec<_> = rule.slots(&[BlockHash::from_bytes([7; 32])], 1..=1).iter().map(ToString::to_string).collect();
    let state = "07aac82864ec5bd4935dcb6d62b0afabfba102ea1240e8cb8063abf5eb6ba922";
    let window = [
        "d9e38b473502700d571476b369f9bfe8d287c24cf1a09a55781172b1fcd0613a",
        "466f56a54a50a18e7a8e7141db28108037840b5f6275ca2925e9766884c138e3",
    ];
    assert_eq!(slots, [state, window[0], window[1]]);
}

#[test]
fn a_malformed_rule_is_refused() {
    let many = format!("tails{}", ["1x1"; 17].join("+"));
    let tails = ["tails3", "tails0x1", "tails1x0", "tails1x1+", "tails1x1:tails1x1", "tails200x200", &many];
    let inner = ["inner16", "tails1x2:inner16", "tails1x1:inner0", "tails1x1:inner16:inner16"];
    for layout in tails.into_iter().chain(inner).chain(["next0", "next65", "next1x", "next1:next1"]) {
        assert!(HitRule::parse(layout).is_err(), "{layout}");
    }
    assert_eq!(HitRule::parse("nextgen:tailspin"), Ok(HitRule::default()));
}

#[test]
fn the_longest_usable_prefix_is_found_whichever_tails_there_are() {
    let rule = HitRule::parse("tails1x3+2x1").unwrap();
    for stored in 0..1_u32 << 12 {
        let state = |at: usize| stored >> at & 1 == 1;
        let window = |at: usize| state(at + 6);
        let expected = (1..=6_usize).rfind(|end| state(end - 1) && (end.saturating_sub(3)..*end).all(window));
        let found = rule.usable(6, |at, tail| if *tail == rule.tails()[0] { state(at) } else { window(at) });
        assert_eq!(found, expected.unwrap_or(0));
    }
}

#[test]
fn the_lookahead_is_the_last_extra_key() {
    let tokens: Vec<u32> = (0..24).collect();
    for (lookahead, blocks) in [(1, 5), (4, 5), (6, 4)] {
        let layout = format!("l:next{lookahead}");
        let hasher =
            BlockHasher::new(&ModelKey { layout, block_tokens: BlockSize::new(4).unwrap(), ..ModelKey::default() });
        let after = |block: usize| tokens[4 * block + 4..][..lookahead].iter().flat_map(|token| token.to_le_bytes());
        let extra = (0..blocks).map(|block| (block, vec![after(block).collect()])).collect();
        assert_eq!(hasher.prefix(&tokens), by_block(&hasher, &tokens[..4 * blocks], &extra));
        let mut growing = hasher.growing_prefix();
        for piece in tokens.chunks(3) {
            growing.extend(piece);
        }
        assert_eq!(growing.hashes(), hasher.prefix(&tokens));
    }
}

/// The names are those of `get_storage_hash_str` in SGLang 1.0.1, for a key with `is_bigram`.
#[test]
fn with_a_draft_model_sglang_names_blocks_by_pairs_of_tokens() {
    let names = [
        "f721fe42aac11dcbfd1a17f24cc5765a0d5b6bc264d1c0b6581d775a7344c11f",
        "c35ad698917936a474f7e55f3a4855eaee20585cd0bf156b1ae3a62666ba7220",
    ];
    let layout = "sglang-hicache-1:bfloat16:next1".to_owned();
    let block_tokens = BlockSize::new(4).unwrap();
    let hasher = BlockHasher::new(&ModelKey { layout, block_tokens, ..ModelKey::default() });
    let stored = names.map(|name| hasher.named(name.as_bytes()));
    assert_eq!(hasher.prefix(&[1, 2, 3, 4, 5, 6, 7, 8, 9]), stored);
    assert_eq!(hasher.prefix(&[1, 2, 3, 4, 5, 6, 7, 8]), stored[..1]);
}

#[test]
fn inner_ends_continue_the_chain_of_blocks_and_cover_the_next_token_for_a_draft() {
    let layout = "l:tails1x1:inner2:next1".to_owned();
    let hasher =
        BlockHasher::new(&ModelKey { layout, block_tokens: BlockSize::new(6).unwrap(), ..ModelKey::default() });
    let tokens: Vec<u32> = (1..=12).collect();
    let blocks = hasher.prefix(&tokens);
    let ends = hasher.all_inner_ends(&tokens, &blocks, 2);
    assert_eq!(Vec::from_iter(ends.iter().map(|(tokens, _)| *tokens)), [2, 4, 8, 10]);

    let seed = blake3::derive_key("weft 2027-01 inner ends", hasher.seed());
    // Two tokens, and one extra key with its length.
    let unit = [7u32, 8, 4, 9].map(u32::to_le_bytes).concat();
    let expected = blake3::keyed_hash(&seed, &[&blocks[0].as_bytes()[..], &unit].concat());
    assert_eq!(ends[2].1.as_bytes(), expected.as_bytes());
}
