//! Corrects the guess that an engine has all that it was sent, for engines that do not report their caches.
//!
//! Without this, a request would wait behind others for a prompt that is long gone, while other engines are idle.

use super::cache_size::{CacheSize, Probe};
use super::freed::Freed;
use super::scale::Scale;
use crate::{Ask, Candidate};

/// What an engine has freed, and how much of that it keeps.
#[derive(Debug, Default)]
pub(super) struct CacheGuess {
    pub(super) freed: Freed,
    pub(super) size: CacheSize,
    pub(super) scale: Scale,
}

/// A request at an engine.
#[derive(Clone, Copy)]
pub(super) struct Lookup<'a> {
    pub(super) ask: &'a Ask,
    pub(super) candidate: &'a Candidate<'a>,
    /// Leading tokens that a request there has, too. These cannot have been evicted.
    pub(super) shared_tokens: u32,
    /// Output tokens of the running requests, which count as allocated only when those end.
    pub(super) output_tokens: f64,
}

impl Lookup<'_> {
    /// Whether the engine has neither reports nor a node. If there is a node, a guess stands for its tiers, too.
    fn is_guess(&self) -> bool {
        !self.candidate.reported && self.candidate.tier_tokens == 0
    }
}

impl CacheGuess {
    /// Leading tokens of the prompt that are cached in a memory of this size. `all`: see [`CacheSize::of_all`].
    pub(super) fn cached_tokens(&self, lookup: Lookup<'_>, memory_tokens: Option<f64>, all: &CacheSize) -> u32 {
        let Lookup { ask, candidate, shared_tokens, output_tokens } = lookup;
        // An engine may keep more than its device holds, such as in host memory.
        let size = match memory_tokens {
            Some(memory) if all.exceeds(memory) => self.size.tokens(all).map(|tokens| tokens.max(memory)),
            memory => memory,
        };
        let Some(size) = size.filter(|_| lookup.is_guess()) else { return candidate.device_tokens };
        let left = |age| (size - age - output_tokens) / self.scale.of(1.0);
        self.freed.kept(&ask.beginning, shared_tokens..candidate.device_tokens, left)
    }

    /// What a request that is sent there can show of the size of the cache. `seconds_for`: the time to compute so many of
    /// its tokens.
    pub(super) fn probe(
        &self,
        lookup: Lookup<'_>,
        seconds_for: impl Fn(u32) -> f64,
        tpot_seconds: f64,
    ) -> Option<Probe> {
        let Lookup { ask, candidate, shared_tokens, output_tokens } = Some(lookup).filter(Lookup::is_guess)?;
        let freed = shared_tokens..candidate.device_tokens;
        let age = self.freed.age(&ask.beginning, freed.clone())? + output_tokens;
        let size = age + self.scale.of(freed.len() as f64) / 2.0;
        let computed_tokens = [freed.end, freed.start].map(|cached| ask.tokens.saturating_sub(cached));
        Probe::new(size, computed_tokens, computed_tokens.map(seconds_for), tpot_seconds)
    }
}
