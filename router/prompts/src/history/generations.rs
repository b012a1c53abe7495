//! The two generations of runs, and the searches for a prompt's chunks in them.
//!
//! A group is eight chunks of a prompt, or its last ones. A run begins at the first chunk of each, and at each chunk in it
//! where prompts differ. `space`: as in [`space`](super::space).

use std::mem::swap;

use smallvec::SmallVec;
use weft_engines::endpoint::Number;

use super::History;
use super::run::Run;
use super::runs::Runs;

/// Endpoints, each with the number of leading chunks that it was sent.
pub(super) type Held = SmallVec<(Number, usize), 4>;

#[derive(Debug, Default)]
pub(super) struct Generations {
    young: Runs,
    old: Runs,
}

impl Generations {
    /// Groups that are prefetched together.
    const GROUPS_AT_ONCE: usize = 8;

    /// The endpoints that were sent leading chunks of these; then, how many all endpoints count as holding.
    pub(super) fn held(&self, space: u64, chunks: &[u64]) -> (Held, usize) {
        // Each step of a search would wait for memory. The groups that the endpoint lacks are written next.
        for first in chunks.iter().step_by(Run::CHUNKS).rev().take(Self::GROUPS_AT_ONCE) {
            self.young.prefetch(first ^ space);
        }
        let mut held = Held::new();
        let mut everywhere = 0;
        let [_, mut groups] = self.known_groups(space, chunks);
        while let Some(last) = groups.checked_sub(1) {
            let listed = held.len();
            let mut at = last * Run::CHUNKS;
            let end = chunks.len().min(at + Run::CHUNKS);
            while let Some(run) = chunks[at..end].first().and_then(|first| self.get(first ^ space)) {
                let common = run.common(space, &chunks[at..end]);
                for (holder, reach) in run.held(common) {
                    match held.iter().position(|(known, _)| *known == holder) {
                        Some(place) if place < listed => {}
                        Some(place) => held[place].1 = at + reach,
                        None => held.push((holder, at + reach)),
                    }
                }
                if let reach @ 1.. = run.everywhere(common) {
                    everywhere = at + reach;
                }
                at = if run.ends_after(common) { end } else { at + common };
            }
            if everywhere > 0 {
                break;
            }
            let is_new = |holder: &Number| *holder != 0 && held.iter().all(|(known, _)| known != holder);
            let has_new = |first| self.get(first).is_some_and(|run| run.holders.iter().any(is_new));
            groups = leading_groups(space, &chunks[..last * Run::CHUNKS], has_new);
        }
        (held, everywhere)
    }

    /// Makes an endpoint a holder of all these chunks. Returns how many leading ones it was a holder of before.
    pub(super) fn add(&mut self, space: u64, chunks: &[u64], endpoint: Number) -> usize {
        let chunks = &chunks[..chunks.len().min(History::GENERATION_RUNS)];
        // If the beginning of a prompt were in an older generation than its end, it would be forgotten first.
        if self.young.len() + chunks.len() > History::GENERATION_RUNS {
            swap(&mut self.young, &mut self.old);
            self.young.clear();
        }
        let [young, known] = self.known_groups(space, chunks);
        let is_held = |first| self.young.get(first).is_some_and(|run| run.holders.contains(&endpoint));
        let begun = leading_groups(space, &chunks[..chunks.len().min(young * Run::CHUNKS)], is_held);
        let mut at = begun.saturating_sub(1) * Run::CHUNKS;
        let mut before = at;
        while let Some(first) = chunks.get(at).map(|chunk| chunk ^ space) {
            if let Some(later) = chunks.get(at + Self::GROUPS_AT_ONCE * Run::CHUNKS) {
                self.young.prefetch(later ^ space);
            }
            let found = if at < known * Run::CHUNKS { self.get(first) } else { None };
            let mut run = found.unwrap_or_default();
            let common = run.extend(space, rest_of_group(chunks, at));
            if let reach @ 1.. = run.add(endpoint, common) {
                before = at + reach;
            }
            self.young.insert(first, run);
            at += common;
        }
        before
    }

    /// Undoes [`Generations::add`], given what that returned.
    pub(super) fn limit(&mut self, space: u64, chunks: &[u64], endpoint: Number, before: usize) {
        let mut at = before - before % Run::CHUNKS;
        while let Some(first) = chunks.get(at).map(|chunk| chunk ^ space) {
            let Some((runs, mut run)) = self.find(first) else { return };
            let common = run.common(space, rest_of_group(chunks, at));
            if before < at + common {
                run.limit(endpoint, before.saturating_sub(at));
                runs.insert(first, run);
            }
            at += common;
        }
    }

    /// The endpoint that a single chunk was sent to last.
    pub(super) fn latest(&self, key: u64) -> Option<Number> {
        self.get(key)?.held(1).next().map(|(holder, _)| holder)
    }

    /// Forgets who was sent a single chunk.
    pub(super) fn forget(&mut self, key: u64) {
        if let Some((runs, _)) = self.find(key) {
            runs.insert(key, Run::default());
        }
    }

    /// How many leading groups begin with a run in the young generation, and how many in either.
    fn known_groups(&self, space: u64, chunks: &[u64]) -> [usize; 2] {
        let young = leading_groups(space, chunks, |first| self.young.contains(first));
        let rest = chunks.get(young * Run::CHUNKS..).unwrap_or_default();
        // Mostly, the rest is new, which takes one lookup to find out.
        let goes_on = rest.first().is_some_and(|first| self.old.contains(first ^ space));
        [young, young + if goes_on { leading_groups(space, rest, |first| self.old.contains(first)) } else { 0 }]
    }

    fn get(&self, key: u64) -> Option<Run> {
        self.young.get(key).or_else(|| self.old.get(key))
    }

    /// The same, with the generation that has it.
    fn find(&mut self, key: u64) -> Option<(&mut Runs, Run)> {
        [&mut self.young, &mut self.old].into_iter().find_map(|runs| runs.get(key).map(|run| (runs, run)))
    }
}

/// The chunks from this one to the end of its group.
fn rest_of_group(chunks: &[u64], at: usize) -> &[u64] {
    &chunks[at..chunks.len().min((at + 1).next_multiple_of(Run::CHUNKS))]
}

/// Number of leading groups for whose first key `holds` is true.
fn leading_groups(space: u64, chunks: &[u64], holds: impl Fn(u64) -> bool) -> usize {
    let (whole, last) = chunks.as_chunks::<{ Run::CHUNKS }>();
    let count = whole.partition_point(|[first, ..]| holds(first ^ space));
    count + usize::from(count == whole.len() && last.first().is_some_and(|first| holds(first ^ space)))
}
