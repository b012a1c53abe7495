//! Prefixes that many requests begin with, such as a system prompt.
//!
//! The first request that brings such a prefix to an endpoint has to compute it, and all later ones gain from that. If
//! it bore the whole cost, a new endpoint would get nothing until the others had long queues.

use crate::Beginning;

/// How often prompts had a prefix in common with a request in flight. Prefixes that share a place displace each other.
#[derive(Debug)]
pub(crate) struct Popular {
    places: Box<[Uses; Self::PLACES]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Uses {
    prefix: u64,
    count: u16,
}

impl Popular {
    const PLACES: usize = 1024;

    /// Counts a prompt that has so many leading tokens in common with a request in flight.
    pub(crate) fn add(&mut self, prompt: &Beginning, tokens: u32) {
        let Some(prefix) = prompt.prefix(tokens) else { return };
        let count = self.count(prefix).saturating_add(1);
        self.places[place(prefix)] = Uses { prefix, count };
    }

    /// Requests that are still expected with that prefix: one, and four for each that has shared it before. What has been
    /// in use for long is likely to stay so.
    pub(crate) fn followers(&self, prompt: &Beginning, tokens: u32) -> f64 {
        prompt.prefix(tokens).map_or(0.0, |prefix| 1.0 + 4.0 * f64::from(self.count(prefix)))
    }

    fn count(&self, prefix: u64) -> u16 {
        let uses = self.places[place(prefix)];
        if uses.prefix == prefix { uses.count } else { 0 }
    }
}

impl Default for Popular {
    fn default() -> Self {
        Self { places: Box::new([Uses::default(); Self::PLACES]) }
    }
}

fn place(prefix: u64) -> usize {
    (prefix % Popular::PLACES as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_more_followers_the_more_often_it_was_shared() {
        let prompt = |space, last| Beginning::new(space, 64, [1, 2, last].into());
        let mut popular = Popular::default();
        assert_eq!(popular.followers(&prompt(7, 4), 128), 1.0);
        for last in 0..70_000 {
            popular.add(&prompt(7, last), 128);
        }
        assert_eq!(popular.followers(&prompt(7, 4), 128), 262_141.0, "the count has a limit");
        assert_eq!([0, 64, 192, 9999].map(|tokens| popular.followers(&prompt(7, 4), tokens)), [0.0, 1.0, 1.0, 0.0]);
        assert_eq!(popular.followers(&prompt(8, 4), 128), 1.0, "that is another tenant's");
    }
}
