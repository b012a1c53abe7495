//! Layouts of engines: each is refused, or has a rule by which prompts are hashed and tails are named.

use weft_types::{BlockHasher, HitRule, ModelKey};

pub(super) fn check(layout: &str) {
    let blocks = BlockHasher::new(&ModelKey { layout: layout.to_owned(), ..ModelKey::default() }).prefix(&[7; 200]);
    if let Ok(rule) = HitRule::parse(layout) {
        assert_eq!(blocks.len(), (200 - rule.lookahead()) / 64);
        assert_eq!(rule.slots(&blocks, 1..=1).len(), rule.slots_per_block());
        assert_eq!(rule.usable(blocks.len(), |_, _| false) == 0, rule.has_tails());
    }
}
