//! Why a holder's match of a prompt ends.

use std::collections::BTreeMap;

use weft_types::HolderKey;

/// Number of consecutive blocks that each holder has from some position on.
type Runs = BTreeMap<HolderKey, usize>;

/// Reason for the end of a match. Blocks are counted from 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    /// The holder has every full block.
    Whole,
    /// The holder lacks `block`.
    Lacks {
        block: usize,
        /// Holders that have the block.
        held_by: Vec<HolderKey>,
        /// Number of blocks that the holder has directly after the missing one: it evicted or lost one from the middle.
        again: usize,
    },
    /// The holder has `matched` blocks, but from `block` on not the tails that a hit needs.
    NoTail { block: usize, matched: usize },
    /// The holder lacks `block`, but there were too many such positions to look each up.
    Unasked { block: usize },
}

impl Stop {
    /// `behind` has the runs of all holders from block `at` on, and from the one after it.
    pub(super) fn new(holder: &HolderKey, at: usize, blocks: usize, behind: Option<(&Runs, &Runs)>) -> Self {
        if at >= blocks {
            return Self::Whole;
        }
        let Some((from, after)) = behind else { return Self::Unasked { block: at } };
        let again = after.get(holder).copied().unwrap_or(0);
        Self::Lacks { block: at, held_by: from.keys().cloned().collect(), again }
    }

    /// One word, for scripts.
    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::Whole => "whole",
            Self::NoTail { .. } => "no-tail",
            Self::Unasked { .. } => "unasked",
            Self::Lacks { again: 1.., .. } => "hole",
            Self::Lacks { held_by, .. } if held_by.is_empty() => "nowhere",
            Self::Lacks { .. } => "elsewhere",
        }
    }

    /// A sentence without its full stop. `block_tokens` is needed to convert blocks to token positions.
    pub(super) fn sentence(&self, block_tokens: usize) -> String {
        /// Most holders that are named.
        const NAMED_MAX: usize = 3;
        let tokens = |block: usize| format!("tokens {} to {}", block * block_tokens, (block + 1) * block_tokens - 1);
        match self {
            Self::Whole => "has every full block".to_owned(),
            Self::NoTail { matched, .. } => format!(
                "has the blocks of {} tokens, but not the recurrent state or the window at their end",
                matched * block_tokens
            ),
            Self::Unasked { block } => format!("{} are missing here", tokens(*block)),
            Self::Lacks { block, held_by, again } => {
                let elsewhere = match &held_by[..] {
                    [] => "no holder has them".to_owned(),
                    some => {
                        let named: Vec<String> = some.iter().take(NAMED_MAX).map(ToString::to_string).collect();
                        let more = some.len() - named.len();
                        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                        format!("{}{more} {} them", named.join(", "), if some.len() == 1 { "has" } else { "have" })
                    }
                };
                let again = match again {
                    0 => String::new(),
                    again => format!("; the next {again} blocks are here, but cannot be used without them"),
                };
                format!("{} are missing here; {elsewhere}{again}", tokens(*block))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::Tier;

    use super::*;

    fn host(node: &str) -> HolderKey {
        HolderKey::Node { node: node.parse().unwrap(), tier: Tier::Host }
    }

    fn runs(of: &[(&str, usize)]) -> Runs {
        of.iter().map(|(node, blocks)| (host(node), *blocks)).collect()
    }

    #[test]
    fn a_holder_of_every_block_stops_at_the_end() {
        let stop = Stop::new(&host("a"), 3, 3, None);
        assert_eq!((stop.word(), stop.sentence(64)), ("whole", "has every full block".to_owned()));
    }

    #[test]
    fn a_missing_block_is_reported_with_its_holders() {
        let none = runs(&[]);
        let others = runs(&[("b", 2), ("c", 1), ("d", 1), ("e", 1)]);
        let stop = Stop::new(&host("a"), 1, 3, Some((&none, &none)));
        assert_eq!(stop.word(), "nowhere");
        assert_eq!(stop.sentence(64), "tokens 64 to 127 are missing here; no holder has them");
        let stop = Stop::new(&host("a"), 1, 3, Some((&others, &none)));
        assert_eq!(stop.word(), "elsewhere");
        assert_eq!(stop.sentence(64), "tokens 64 to 127 are missing here; b/host, c/host, d/host and 1 more have them");
    }

    #[test]
    fn a_hole_differs_from_an_end() {
        let from = runs(&[("b", 3)]);
        let after = runs(&[("a", 2), ("b", 2)]);
        let stop = Stop::new(&host("a"), 0, 4, Some((&from, &after)));
        assert_eq!(stop.word(), "hole");
        assert_eq!(
            stop.sentence(16),
            "tokens 0 to 15 are missing here; b/host has them; the next 2 blocks are here, but cannot be used without \
             them"
        );
        assert_eq!(Stop::new(&host("a"), 0, 4, None).word(), "unasked");
    }
}
