//! Prompts that other routers have sent to the endpoints, and that are not computed yet.
//!
//! The index does not list them. So a router would have a document computed a second time that another router has sent
//! to an endpoint a moment ago.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_types::EndpointId;

use crate::Beginning;
use crate::by_name::ByName;

/// A prompt that waits at an endpoint to be computed, as a router reports it to the others.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ComingPrompt {
    /// Where it waits.
    pub endpoint: EndpointId,
    /// Seconds until it is computed, by the router's prediction.
    pub seconds: f64,
    /// Number for its model and tenants, as in [`Beginning::new`].
    pub space: u64,
    /// Tokens of a chunk.
    pub chunk_tokens: u32,
    /// Fingerprints of its leading chunks.
    pub chunks: Vec<u64>,
}

impl ComingPrompt {
    /// Prompts are reported if so many of their tokens have to be computed. Computing fewer twice takes less time than
    /// these reports are old.
    pub(crate) const TOKENS_MIN: u32 = 1024;
    /// Chunks in one report: two million tokens, and 300 kB. Further prompts are in the next one.
    pub(crate) const CHUNKS_MAX: usize = 1 << 15;
}

/// What the other routers have reported, by endpoint.
#[derive(Debug)]
pub(crate) struct Coming {
    prompts: ByName<Vec<Expected>>,
    /// Chunks of all of them.
    chunks: usize,
}

#[derive(Debug)]
struct Expected {
    /// By then, it is in the index, or will never be.
    until: Instant,
    beginning: Beginning,
}

impl Default for Coming {
    fn default() -> Self {
        Self { prompts: ByName::from_iter([]), chunks: 0 }
    }
}

impl Coming {
    /// Chunks that are kept: 8 MB. Further prompts are ignored.
    const CHUNKS_MAX: usize = 1 << 20;
    /// Longest time from the first token until the index lists a prompt.
    const LISTED_WITHIN: Duration = Duration::from_secs(1);
    /// Longer than any queue.
    const SECONDS_MAX: f64 = 1e4;

    /// Adds what another router reports.
    pub(crate) fn add(&mut self, now: Instant, reported: Vec<ComingPrompt>) {
        self.forget(now);
        for ComingPrompt { endpoint, seconds, space, chunk_tokens, chunks } in reported {
            let is_valid = (0.0..Self::SECONDS_MAX).contains(&seconds) && !chunks.is_empty();
            if !is_valid || self.chunks + chunks.len() > Self::CHUNKS_MAX {
                continue;
            }
            self.chunks += chunks.len();
            // Queues often take longer than predicted.
            let until = now + Duration::from_secs_f64(2.0 * seconds) + Self::LISTED_WITHIN;
            let beginning = Beginning::new(space, chunk_tokens, chunks.into());
            self.prompts.get_or_insert_with(&endpoint, Vec::new).push(Expected { until, beginning });
        }
    }

    /// Leading tokens of a prompt that an endpoint computes for other routers.
    pub(crate) fn tokens(&self, now: Instant, endpoint: &EndpointId, prompt: &Beginning) -> u32 {
        let Some(expected) = self.prompts.get(endpoint) else { return 0 };
        prompt.shared_tokens(expected.iter().filter(|one| one.until > now).map(|one| &one.beginning))
    }

    fn forget(&mut self, now: Instant) {
        self.prompts.retain(|_, expected| {
            expected.retain(|one| one.until > now);
            !expected.is_empty()
        });
        self.chunks =
            self.prompts.entries().iter().flat_map(|(_, all)| all).map(|one| one.beginning.chunks().len()).sum();
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "reports need some instant to come at")]
mod tests {
    use super::*;

    fn prompt(endpoint: &str, seconds: f64, chunks: usize) -> ComingPrompt {
        let chunks = (0..chunks as u64).collect();
        ComingPrompt { endpoint: endpoint.parse().unwrap(), seconds, space: 1, chunk_tokens: 64, chunks }
    }

    #[test]
    fn a_prompt_counts_until_the_index_lists_it() {
        let now = Instant::now();
        let mut coming = Coming::default();
        coming.add(now, vec![prompt("a", 2.0, 10), prompt("a", 5.0, 4), prompt("b", f64::NAN, 10)]);
        let asked = Beginning::new(1, 64, (0..20).collect());
        let tokens = |coming: &Coming, endpoint: &str, after| {
            coming.tokens(now + Duration::from_secs(after), &endpoint.parse().unwrap(), &asked)
        };
        assert_eq!([0, 4, 6, 12].map(|after| tokens(&coming, "a", after)), [640, 640, 256, 0]);
        assert_eq!(tokens(&coming, "b", 0), 0, "no endpoint takes that long");
        coming.add(now + Duration::from_secs(6), Vec::new());
        assert_eq!(coming.chunks, 4);
    }

    #[test]
    fn memory_is_bounded() {
        let now = Instant::now();
        let mut coming = Coming::default();
        for _ in 0..40 {
            coming.add(now, vec![prompt("a", 9.0, ComingPrompt::CHUNKS_MAX)]);
        }
        assert!(coming.chunks <= Coming::CHUNKS_MAX);
    }
}
