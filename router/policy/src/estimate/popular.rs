//! Prefixes that many requests begin with, such as a system prompt.
//!
//! The first request that brings such a prefix to an endpoint has to compute it, and all later ones gain from that. If
//! it bore the whole cost, a new endpoint would get nothing until the others had long queues.

use std::time::Instant;

use super::ewma::DecayingSum;
use crate::Beginning;

/// How often prompts had a prefix in common with a request in flight, in the last half minute. Prefixes that share a bucket
/// displace each other.
#[derive(Debug)]
pub(crate) struct Popular {
    buckets: Box<[(u64, DecayingSum<30>); Self::BUCKETS]>,
}

impl Popular {
    const BUCKETS: usize = 1024;
    /// Most requests that are expected for each recent use: so those of the next half hour.
    const FOLLOWERS_MAX: f64 = 64.0;

    /// Counts a prompt that has so many leading tokens in common with a request in flight.
    pub(crate) fn add(&mut self, now: Instant, prompt: &Beginning, tokens: u32) {
        let Some(prefix) = prompt.prefix(tokens) else { return };
        let (known, uses) = &mut self.buckets[bucket(prefix)];
        if std::mem::replace(known, prefix) != prefix {
            *uses = DecayingSum::default();
        }
        uses.add(now, 1.0);
    }

    /// Requests that are still expected with that prefix. The more often it was used, the longer it is likely to be: a few
    /// uses may be those of one session, while a system prompt stays for days.
    pub(crate) fn followers(&self, now: Instant, prompt: &Beginning, tokens: u32) -> f64 {
        let Some(prefix) = prompt.prefix(tokens) else { return 0.0 };
        let (known, uses) = &self.buckets[bucket(prefix)];
        let uses = if *known == prefix { uses.get(now) } else { 0.0 };
        uses * (uses / 2.0).min(Self::FOLLOWERS_MAX)
    }
}

impl Default for Popular {
    fn default() -> Self {
        Self { buckets: Box::new([Default::default(); Self::BUCKETS]) }
    }
}

fn bucket(prefix: u64) -> usize {
    (prefix % Popular::BUCKETS as u64) as usize
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a prefix needs some instant to be used at")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_prefix_has_more_followers_the_more_often_it_was_used_lately() {
        let prompt = |space, last| Beginning::new(space, 64, [1, 2, last].into());
        let mut popular = Popular::default();
        let mut now = Instant::now();
        assert_eq!(popular.followers(now, &prompt(7, 4), 128), 0.0);
        for last in 0..150 {
            now += Duration::from_secs(1);
            popular.add(now, &prompt(7, last), 128);
        }
        let followers = |now, space, tokens| popular.followers(now, &prompt(space, 4), tokens).round();
        assert_eq!([0, 64, 128, 192, 9999].map(|tokens| followers(now, 7, tokens)), [0.0, 0.0, 459.0, 0.0, 0.0]);
        assert_eq!(followers(now, 8, 128), 0.0, "that is another tenant's");
        assert_eq!(followers(now + Duration::from_secs(600), 7, 128), 0.0, "it is no longer in use");
    }
}
