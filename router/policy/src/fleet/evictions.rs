//! Corrects the guess that an engine has all that it was sent, for engines that do not report their caches.
//!
//! Without this, a request would wait behind others for a prompt that is long gone, while other engines are idle.

use super::cache_size::{CacheSize, Probe};
use super::endpoint::Endpoint;
use crate::{Ask, Candidate, Priors};

impl Endpoint {
    /// Tokens for which its memory has room, as it says or as was learnt; 0 if that is unknown. `all`: see
    /// [`CacheSize::of_all`].
    pub(super) fn memory_tokens(&self, candidate: &Candidate<'_>, all: &CacheSize) -> u64 {
        match candidate.memory_tokens {
            0 => {
                self.cache_size.tokens(all).map_or(0, |tokens| tokens.max(self.first_tokens.seen.most_tokens()) as u64)
            }
            told => told,
        }
    }

    /// Leading tokens of the prompt that it has cached. `shared_tokens`: those that a request there has, too.
    pub(super) fn cached_tokens(
        &self,
        ask: &Ask,
        candidate: &Candidate<'_>,
        shared_tokens: u32,
        all: &CacheSize,
    ) -> u32 {
        // An engine may keep more than its device holds, such as in host memory.
        let size = match self.room.memory_tokens() {
            Some(memory) if all.exceeds(memory) => self.cache_size.tokens(all).map(|tokens| tokens.max(memory)),
            memory => memory,
        };
        let Some(size) = size.filter(|_| is_alone(candidate)) else { return candidate.device_tokens };
        // The answers that run are added to the allocated tokens when they end.
        let left = |age| (size - age - self.generated_tokens()) / self.scale.of(1.0);
        self.freed.kept(&ask.beginning, shared_tokens..candidate.device_tokens, left)
    }

    /// What a request that is sent there can show of the size of its cache.
    pub(super) fn probe(
        &self,
        ask: &Ask,
        candidate: &Candidate<'_>,
        shared_tokens: u32,
        priors: &Priors,
    ) -> Option<Probe> {
        if !is_alone(candidate) || !priors.learn {
            return None;
        }
        let freed = shared_tokens..candidate.device_tokens;
        let age = self.freed.age(&ask.beginning, freed.clone())? + self.generated_tokens();
        let size = age + self.scale.of(freed.len() as f64) / 2.0;
        let computed_tokens = [freed.end, freed.start].map(|cached| ask.tokens.saturating_sub(cached));
        let seconds = computed_tokens.map(|tokens| self.prefill.seconds_for(priors.work(ask.tokens, tokens)));
        Probe::new(size, computed_tokens, seconds, self.step_seconds())
    }
}

/// Whether an engine has neither reports nor a node. If there is a node, a guess stands for its tiers, too.
fn is_alone(candidate: &Candidate<'_>) -> bool {
    !candidate.reported && candidate.tier_tokens == 0
}
