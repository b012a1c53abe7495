//! When the prompts that an endpoint was sent were freed, to tell which of them its engine has evicted since.
//!
//! Engines evict what was freed longest ago, and of a prompt its end first (vLLM's `FreeKVCacheBlockQueue`, SGLang's
//! `RadixCache.evict`). So a prompt is kept until the memory is filled by what was in use when it was freed, by what
//! was allocated since, and by older prompts that were used again since. The sum is its age, in the engine's tokens.
//!
//! A prompt's beginning may have been used later than its end. So it is recorded at a few lengths, two for each doubling.

use std::collections::VecDeque;
use std::iter::successors;
use std::ops::Range;

use crate::Beginning;

/// The prefixes that were freed at one endpoint. Those that share a place displace each other.
#[derive(Debug, Default)]
pub(super) struct Freed {
    /// Tokens for which memory was allocated so far.
    allocated: f64,
    /// Empty until a prefix is recorded.
    places: Vec<Prefix>,
    /// The latest times at which a prefix was recorded, the oldest first, and the number of those before them.
    times: VecDeque<Time>,
    forgotten: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Prefix {
    fingerprint: u64,
    /// Number of the [`Time`] at which it was freed.
    time: u64,
}

#[derive(Clone, Copy, Debug)]
struct Time {
    /// [`Freed::allocated`] at that time.
    allocated: f64,
    /// Tokens that were in use then, or were freed before and have been used since.
    in_use: f64,
}

impl Freed {
    const PLACES: usize = 1024;
    /// Shorter prefixes are not recorded: they are computed in a few steps.
    const TOKENS_MIN: u32 = 1024;

    /// Memory is allocated for so many tokens.
    pub(super) fn allocate(&mut self, tokens: f64) {
        self.allocated += tokens;
    }

    /// Whether so many `tokens` fit into the part of a memory that was never used. If its size is 0 for unknown: whether
    /// none of it was.
    pub(super) fn is_unused(&self, tokens: u32, memory_tokens: u64) -> bool {
        self.allocated == 0.0 || self.allocated + f64::from(tokens) < memory_tokens as f64
    }

    /// These `tokens` of a prompt are freed, while so many others are `in_use`.
    pub(super) fn add(&mut self, prompt: &Beginning, tokens: Range<u32>, in_use: f64) {
        let mut fingerprints = Self::lengths(tokens).filter_map(|length| prompt.prefix(length)).peekable();
        if fingerprints.peek().is_none() {
            return;
        }
        if self.times.len() == Self::PLACES {
            self.times.pop_front();
            self.forgotten += 1;
        }
        let time = self.forgotten + self.times.len() as u64;
        self.times.push_back(Time { allocated: self.allocated, in_use });
        self.places.resize(Self::PLACES, Prefix::default());
        for fingerprint in fingerprints {
            self.places[place(fingerprint)] = Prefix { fingerprint, time };
        }
    }

    /// These `tokens` of a prompt were freed, and are used again. That needs no memory, but they now outlast all that was
    /// freed after them. `scale`: the engine's tokens for one of the prompt.
    pub(super) fn reuse(&mut self, prompt: &Beginning, tokens: Range<u32>, scale: f64) {
        let Range { start, mut end } = tokens;
        let mut lengths = Self::lengths(tokens).peekable();
        while let Some(length) = lengths.next() {
            let time = self.time(prompt, length);
            // Most of a prompt was freed at one time, and takes one pass.
            while lengths.next_if(|shorter| self.time(prompt, *shorter) == time).is_some() {}
            let shorter = lengths.peek().copied().unwrap_or(start);
            if let Some(time) = time {
                let reused = scale * f64::from(end - shorter);
                self.times.range_mut(time + 1..).for_each(|later| later.in_use += reused);
            }
            end = shorter;
        }
    }

    /// Age of the last of these `tokens` of a prompt; `None`: it is not known.
    pub(super) fn age(&self, prompt: &Beginning, tokens: Range<u32>) -> Option<f64> {
        let [in_use, allocated] = self.parts_of_age(prompt, Self::lengths(tokens).next()?)?;
        Some(in_use + allocated)
    }

    /// Length of a prefix that was freed, and ends in these `tokens`, beyond half of the last. Also the parts of its
    /// age: the tokens that were in use then or used again since, and those that were allocated since.
    pub(super) fn find(&self, prompt: &Beginning, tokens: Range<u32>) -> Option<(u32, [f64; 2])> {
        Self::lengths(tokens).take(2).find_map(|length| Some((length, self.parts_of_age(prompt, length)?)))
    }

    /// Leading tokens of a prompt that are still cached, if these `tokens` were freed, and those before them are in use.
    /// `left`: tokens of a prompt that are left at an age. What is not known counts as cached.
    pub(super) fn kept(&self, prompt: &Beginning, tokens: Range<u32>, left: impl Fn(f64) -> f64) -> u32 {
        let Range { start: in_use, end: mut most } = tokens;
        for length in Self::lengths(tokens) {
            let Some(age) = self.age(prompt, in_use..length) else { break };
            let kept = in_use.saturating_add(left(age) as u32);
            if kept >= length {
                return most.min(kept);
            }
            most = Self::lengths(in_use..length - 1).next().unwrap_or(0).max(kept);
        }
        most
    }

    fn parts_of_age(&self, prompt: &Beginning, length: u32) -> Option<[f64; 2]> {
        let Time { allocated, in_use } = self.times.get(self.time(prompt, length)?)?;
        Some([*in_use, self.allocated - allocated])
    }

    /// Index of the time at which a prefix was freed. If that is forgotten, it is at least as old as the first.
    fn time(&self, prompt: &Beginning, length: u32) -> Option<usize> {
        let fingerprint = prompt.prefix(length)?;
        let prefix = self.places.get(place(fingerprint)).filter(|prefix| prefix.fingerprint == fingerprint)?;
        usize::try_from(prefix.time.saturating_sub(self.forgotten)).ok()
    }

    /// The lengths with two significant bits that end in these tokens, the longest first.
    fn lengths(tokens: Range<u32>) -> impl Iterator<Item = u32> {
        let round_down = |length: u32| {
            let low_bits = length.checked_ilog2()?.saturating_sub(1);
            Some(length >> low_bits << low_bits)
        };
        let least = Self::TOKENS_MIN.max(tokens.start.saturating_add(1));
        successors(round_down(tokens.end), move |last| round_down(last - 1)).take_while(move |length| *length >= least)
    }
}

fn place(fingerprint: u64) -> usize {
    (fingerprint % Freed::PLACES as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: f64 = 50_000.0;

    /// A system prompt of 4,096 tokens, and a document up to token 12,800.
    fn prompt(document: u64) -> Beginning {
        Beginning::new(0, 64, (1..=200).map(|chunk| if chunk > 64 { 300 * document + chunk } else { chunk }).collect())
    }

    fn kept(freed: &Freed, document: u64, in_use: u32) -> u32 {
        freed.kept(&prompt(document), in_use..12_800, |age| MEMORY - age)
    }

    #[test]
    fn memory_is_unused_until_a_prompt_would_go_beyond_its_end() {
        let mut freed = Freed::default();
        assert!(freed.is_unused(9_000, 0));
        freed.allocate(42_000.0);
        assert_eq!([7_000, 9_000].map(|tokens| freed.is_unused(tokens, 50_000)), [true, false]);
        assert!(!freed.is_unused(1, 0), "its size is unknown");
    }

    #[test]
    fn a_prompt_is_evicted_from_its_end_once_the_memory_has_filled() {
        let mut freed = Freed::default();
        assert_eq!(kept(&freed, 1, 0), 12_800, "another router may have sent it");
        freed.add(&prompt(1), 0..12_800, 7_200.0);
        let mut after = |tokens| {
            freed.allocate(tokens);
            kept(&freed, 1, 0)
        };
        assert_eq!([30_000.0, 300.0, 4_000.0, 8_000.0, 9_000.0].map(&mut after), [12_800, 12_500, 8_500, 500, 0]);
        assert_eq!(kept(&freed, 1, 4_096), 4_096, "what is in use stays");
    }

    #[test]
    fn a_beginning_that_was_used_later_outlasts_the_rest() {
        let mut freed = Freed::default();
        freed.add(&prompt(1), 0..12_800, 0.0);
        freed.allocate(MEMORY);
        freed.add(&prompt(2), 0..12_800, 0.0);
        assert_eq!([kept(&freed, 1, 0), kept(&freed, 2, 0)], [4_096, 12_800]);
    }

    #[test]
    fn a_prompt_that_is_used_again_ages_only_those_that_were_freed_after_it() {
        let mut freed = Freed::default();
        for document in 1..=3 {
            freed.add(&prompt(document), 0..12_800, 0.0);
        }
        freed.reuse(&prompt(2), 0..12_800, 1.0);
        let age = |document| freed.age(&prompt(document), 0..12_800);
        assert_eq!(
            [1, 3].map(age),
            [Some(0.0), Some(12_800.0 - 4_096.0)],
            "the system prompt was freed with the third"
        );
    }

    #[test]
    fn a_prompt_stays_old_after_more_requests_than_are_remembered() {
        let mut freed = Freed::default();
        freed.add(&prompt(1), 4_096..12_800, 0.0);
        for _ in 0..2 * Freed::PLACES {
            freed.add(&prompt(2), 0..4_096, 0.0);
            freed.allocate(100.0);
        }
        assert_eq!((kept(&freed, 1, 4_096), freed.times.len()), (4_096, Freed::PLACES));
    }
}
