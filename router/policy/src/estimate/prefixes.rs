//! The prompts of the requests at an endpoint, to tell how much KV memory they take: an engine keeps a common prefix once.
//!
//! Prompts are sorted like words in a dictionary. So a prompt has most in common with one of its two neighbours, and
//! nothing compares more than a few prompts, or more than a few chunks of each.

use std::ops::Range;

use crate::{Ask, Beginning, Ticket};

/// Prompts at one endpoint.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    sorted: Vec<Prompt>,
    /// Tokens of all of them, less what each has in common with the one before it.
    tokens: u64,
}

#[derive(Debug)]
struct Prompt {
    ticket: Ticket,
    beginning: Beginning,
    tokens: u32,
}

impl Prefixes {
    /// Tokens of all prompts, those of a common prefix once.
    pub(super) fn tokens(&self) -> u64 {
        self.tokens
    }

    /// The same without the prefix that all have in common, such as a system prompt: what is freed as their answers end.
    pub(super) fn own_tokens(&self) -> u64 {
        self.tokens.saturating_sub(self.common_tokens())
    }

    /// Leading tokens that all have in common, if there are several.
    pub(super) fn common_tokens(&self) -> u64 {
        if let [first, .., last] = &self.sorted[..] { shared(Some(first), Some(last)) } else { 0 }
    }

    /// For each prompt from this ticket on, the tokens that no earlier one has.
    pub(super) fn added_from(&self, first: Ticket) -> impl Iterator<Item = (Ticket, u32)> {
        let later = self.sorted.iter().enumerate().filter(move |(_, prompt)| prompt.ticket >= first);
        later.map(|(place, prompt)| {
            let is_earlier = |other: &&Prompt| other.ticket < prompt.ticket;
            let (before, behind) = self.sorted.split_at(place);
            let nearest = [before.iter().rfind(is_earlier), behind.iter().find(is_earlier)];
            let [left, right] = nearest.map(|other| shared(Some(prompt), other));
            (prompt.ticket, prompt.tokens - left.max(right) as u32)
        })
    }

    /// Most leading tokens that a prompt has in common with one of these.
    pub(super) fn shared_tokens(&self, ask: &Ask) -> u32 {
        let neighbours = self.sorted[self.place(&ask.beginning).saturating_sub(1)..].iter().take(2);
        ask.beginning.shared_tokens(neighbours.map(|prompt| &prompt.beginning)).min(ask.tokens)
    }

    /// Adds a prompt. Returns those of its tokens that no other one has.
    pub(super) fn add(&mut self, ticket: Ticket, ask: &Ask) -> u32 {
        let place = self.place(&ask.beginning);
        self.sorted.insert(place, Prompt { ticket, beginning: ask.beginning.clone(), tokens: ask.tokens });
        let added = self.added_by(place);
        self.tokens = self.tokens.saturating_add_signed(added);
        added.clamp(0, ask.tokens.into()) as u32
    }

    /// Removes a prompt. Returns it, with those of its tokens that no other one has.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<(Beginning, Range<u32>)> {
        let place = self.sorted.iter().position(|prompt| prompt.ticket == ticket)?;
        let added = self.added_by(place);
        self.tokens = self.tokens.saturating_add_signed(-added);
        let Prompt { beginning, tokens, .. } = self.sorted.remove(place);
        Some((beginning, tokens - added.clamp(0, tokens.into()) as u32..tokens))
    }

    fn place(&self, beginning: &Beginning) -> usize {
        self.sorted.partition_point(|prompt| prompt.beginning.is_before(beginning))
    }

    /// By how much `tokens` is larger with the prompt at this place than without it.
    fn added_by(&self, place: usize) -> i64 {
        let before = place.checked_sub(1).map(|before| &self.sorted[before]);
        let [prompt, behind] = [place, place + 1].map(|place| self.sorted.get(place));
        let with = u64::from(self.sorted[place].tokens) + shared(before, behind);
        with.cast_signed() - (shared(before, prompt) + shared(prompt, behind)).cast_signed()
    }
}

/// Leading tokens that two prompts have in common. Chunks may stand for more tokens than a prompt has, if it has images.
fn shared(one: Option<&Prompt>, other: Option<&Prompt>) -> u64 {
    let (Some(one), Some(other)) = (one, other) else { return 0 };
    one.beginning.shared_tokens([&other.beginning].into_iter()).min(one.tokens).min(other.tokens).into()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// A prompt of chunks of 10 tokens, and 3 more. Each digit of `path` picks one of the chunks that may follow.
    fn ask(space: u64, path: u64) -> Ask {
        let mut chunks: Vec<_> = std::iter::successors(Some(path), |path| (*path > 9).then_some(path / 10)).collect();
        chunks.reverse();
        let tokens = 10 * u32::try_from(chunks.len()).unwrap() + 3;
        Ask { tokens, beginning: Beginning::new(space, 10, chunks.into()), streamed: true, adapter: None }
    }

    fn of(paths: &[u64]) -> Prefixes {
        let mut prefixes = Prefixes::default();
        for (ticket, path) in (0..).map(Ticket).zip(paths) {
            prefixes.add(ticket, &ask(1, *path));
        }
        prefixes
    }

    #[test]
    fn a_prefix_counts_for_the_earliest_prompt_that_has_it() {
        let mut prefixes = of(&[1231, 145, 1232, 1230]);
        let added = |prefixes: &Prefixes| prefixes.added_from(Ticket(2)).map(|(_, tokens)| tokens).collect::<Vec<_>>();
        assert_eq!(added(&prefixes), [13, 13]);
        prefixes.remove(Ticket(0));
        assert_eq!(added(&prefixes), [13, 33]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

        /// Each turn ends the request with its ticket if that is there, and begins it otherwise.
        #[test]
        fn each_chunk_counts_once_however_prompts_come_and_go(
            turns in vec((0..20_u64, 0..2_u64, vec(1..3_u64, 1..8)), 0..100),
        ) {
            let chunks_of = |ask: &Ask| -> Vec<_> {
                ask.beginning.chunks().iter().map(|chunk| (ask.beginning.space(), *chunk)).collect()
            };
            let mut prefixes = Prefixes::default();
            let mut there = BTreeMap::new();
            for (ticket, space, digits) in turns {
                let chunks: BTreeSet<_> = there.values().flat_map(chunks_of).collect();
                prop_assert_eq!(prefixes.tokens(), (10 * chunks.len() + 3 * there.len()) as u64);
                if there.remove(&ticket).is_some() {
                    prefixes.remove(Ticket(ticket));
                    continue;
                }
                let new = ask(space, digits.iter().fold(0, |path, digit| 10 * path + digit));
                let known = chunks_of(&new).iter().filter(|chunk| chunks.contains(chunk)).count();
                prop_assert_eq!(prefixes.shared_tokens(&new) as usize, 10 * known);
                prefixes.add(Ticket(ticket), &new);
                there.insert(ticket, new);
            }
        }
    }

    #[test]
    fn a_prefix_of_all_prompts_is_nobodys_own() {
        let mut prefixes = Prefixes::default();
        prefixes.add(Ticket(0), &ask(0, 1111));
        assert_eq!(prefixes.own_tokens(), 43);
        prefixes.add(Ticket(1), &ask(0, 1112));
        prefixes.add(Ticket(2), &ask(0, 1121));
        assert_eq!((prefixes.tokens(), prefixes.own_tokens()), (79, 59));
    }
}
