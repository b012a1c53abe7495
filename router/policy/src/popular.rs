//! Prefixes that many requests begin with, such as a system prompt.
//!
//! The first request that brings such a prefix to an endpoint has to compute it, and all later ones gain from that. If
//! it bore the whole cost, a new endpoint would get nothing until the others had long queues.

use std::time::Instant;

use crate::Beginning;

/// How often prompts lately had a prefix in common with a request in flight. Prefixes that share a place displace each
/// other.
#[derive(Debug)]
pub(crate) struct Popular {
    places: Box<[Option<Uses>; Self::PLACES]>,
}

#[derive(Clone, Copy, Debug)]
struct Uses {
    prefix: u64,
    /// Their number in the last moments.
    lately: f64,
    /// Their number over a long time.
    long: f64,
    at: Instant,
}

impl Popular {
    const PLACES: usize = 1024;
    /// Times after which a use counts for a third, in [`Uses::lately`] and in [`Uses::long`].
    const LATELY_SECONDS: f64 = 30.0;
    const LONG_SECONDS: f64 = 7200.0;
    /// Most requests that are expected for each recent use: so those of the next half hour.
    const FOLLOWERS_MAX: f64 = 64.0;
    /// Uses over a long time after which as many more are expected. Chosen in the simulator: with fewer, endpoints compute
    /// a prefix long before that pays.
    const ESTABLISHED: f64 = 256.0;
    /// Most of these that count. Prefixes that are used more often have enough recent uses.
    const LONG_MAX: f64 = 1024.0;

    /// Counts a prompt that has so many leading tokens in common with a request in flight.
    pub(crate) fn add(&mut self, now: Instant, prompt: &Beginning, tokens: u32) {
        let Some(prefix) = prompt.prefix(tokens) else { return };
        let [lately, long] = self.uses(now, prefix).map(|uses| uses + 1.0);
        self.places[place(prefix)] = Some(Uses { prefix, lately, long: long.min(Self::LONG_MAX), at: now });
    }

    /// Requests that are still expected with that prefix. The more often it was used, the longer it is likely to be: a few
    /// uses may be those of one session, while a system prompt stays for days. If requests are rare, only a long time
    /// shows that.
    pub(crate) fn followers(&self, now: Instant, prompt: &Beginning, tokens: u32) -> f64 {
        let [lately, long] = prompt.prefix(tokens).map_or([0.0; 2], |prefix| self.uses(now, prefix));
        (lately * (lately / 2.0).min(Self::FOLLOWERS_MAX)).max(long.powi(2) / Self::ESTABLISHED)
    }

    /// [`Uses::lately`] and [`Uses::long`], as of now.
    fn uses(&self, now: Instant, prefix: u64) -> [f64; 2] {
        let Some(uses) = self.places[place(prefix)].filter(|uses| uses.prefix == prefix) else { return [0.0; 2] };
        let seconds = now.saturating_duration_since(uses.at).as_secs_f64();
        [uses.lately * (-seconds / Self::LATELY_SECONDS).exp(), uses.long * (-seconds / Self::LONG_SECONDS).exp()]
    }
}

impl Default for Popular {
    fn default() -> Self {
        Self { places: Box::new([None; Self::PLACES]) }
    }
}

/// Answers that later requests with a prefix need not run beside, if one more endpoint has it than so many `holders`.
///
/// Requests with a prefix go to its holders, where each pair of them slows each other down. The number of pairs is inversely
/// proportional to that of the holders.
pub(crate) fn spared_by_another(holders: usize) -> f64 {
    /// Requests with the prefix that are assumed to run at the same time. Chosen in the simulator: with it, a document is
    /// computed a second time if that takes little longer than waiting for the first.
    const TOGETHER: f64 = 13.0;
    let holders = holders.max(1) as f64;
    TOGETHER.powi(2) * (1.0 / holders - 1.0 / (holders + 1.0))
}

fn place(prefix: u64) -> usize {
    (prefix % Popular::PLACES as u64) as usize
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a prefix needs some instant to be used at")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_further_holder_of_a_prefix_spares_fewer_answers() {
        assert_eq!([0, 1, 2, 3].map(|holders| spared_by_another(holders).round()), [85.0, 85.0, 28.0, 14.0]);
    }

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
        assert_eq!(followers(now + Duration::from_secs(600), 7, 128), 73.0, "it may be rarely used");
        assert_eq!(followers(now + Duration::from_secs(86_400), 7, 128), 0.0, "it is no longer in use");
    }
}
