//! What first tokens show of the limits that an endpoint does not tell.
//!
//! A first token proves that all requests there fit: an engine begins none while an earlier one is preempted. A request that
//! waits for much longer than the prompts ahead of it take suggests that no more fits than was proved. But requests are late
//! for other reasons, too. So that holds only until the endpoint has run clearly more than it did then, and for ten minutes.
//!
//! Endpoints of a model usually have the same limits. So what one has shown counts for all, until they run more: otherwise,
//! the others would get its requests until they are overfull.

use std::time::{Duration, Instant};

use super::held::Held;

/// The first tokens of an endpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FirstTokens {
    pub(super) seen: Seen,
    /// Most that ran, together with a request that was late, and when one last was.
    late: Option<(Held, Instant)>,
    /// When about as many requests, or tokens, last ran as ever did.
    proved: Option<Instant>,
}

/// What one or several endpoints were seen to run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    /// The limits that may have been reached; the other one is infinite.
    full: Option<Held>,
    /// Most requests, and most tokens.
    most: Held,
}

/// Error of the router's counts: other routers' requests are known a moment late, and tokens are estimated.
const ERROR: f64 = 1.1;

impl FirstTokens {
    /// A limit may have been learnt by mistake. But while it is kept to, no request is late, and each time that it is
    /// found anew, some have to wait.
    const LIMIT_LASTS: Duration = Duration::from_secs(600);
    /// An engine may be restarted with lower limits.
    const PROOF_LASTS: Duration = Duration::from_secs(60);

    /// A first token has come, and so much runs with it.
    pub(super) fn came(&mut self, now: Instant, running: Held) {
        let most = self.seen.most;
        if ERROR * running.requests >= most.requests || ERROR * running.tokens >= most.tokens {
            self.proved = Some(now);
        }
        self.seen.most = most.max(running);
        self.late = self.late.filter(|(_, at)| now.saturating_duration_since(*at) < Self::LIMIT_LASTS);
        self.conclude();
    }

    /// Whether any has come. Those of answers that are not streamed are only presumed.
    pub(super) fn are_seen(&self) -> bool {
        self.proved.is_some()
    }

    /// A first token is late while so much runs. `wanted`: that, and its request.
    pub(super) fn missed(&mut self, now: Instant, running: Held, wanted: Held) {
        if self.proved.is_none_or(|at| now.saturating_duration_since(at) > Self::PROOF_LASTS) {
            self.seen.most = running;
            self.proved = Some(now);
            self.late = None;
        }
        self.late = Some((self.late.map_or(wanted, |(earlier, _)| earlier.max(wanted)), now));
        self.conclude();
    }

    fn conclude(&mut self) {
        self.seen.full = self.late.and_then(|(wanted, _)| reached(wanted, self.seen.most));
    }
}

/// Those of the `most` requests and tokens that can explain why there was no room for what was `wanted`.
fn reached(wanted: Held, most: Held) -> Option<Held> {
    /// Engines have places for this many requests, and memory for this many tokens.
    const LEAST: Held = Held { requests: 4.0, tokens: 8_192.0 };
    let limit = |wanted: f64, most, least| if least <= most && most <= ERROR * wanted { most } else { f64::INFINITY };
    let requests = limit(wanted.requests, most.requests, LEAST.requests);
    let tokens = limit(wanted.tokens, most.tokens, LEAST.tokens);
    Some(Held { requests, tokens }).filter(|limits| *limits != Held::UNLIMITED)
}

impl Seen {
    /// The most that any of these endpoints has shown.
    pub(super) fn at_any<'r>(all: impl Iterator<Item = &'r Self>) -> Self {
        all.fold(Self::default(), |all, seen| Self {
            full: all.full.into_iter().chain(seen.full).reduce(Held::max),
            most: all.most.max(seen.most),
        })
    }

    /// Most tokens that ran at the same time.
    pub(super) fn most_tokens(&self) -> f64 {
        self.most.tokens
    }

    /// The places and the memory that an endpoint is taken to have. `all`: see [`Seen::at_any`].
    pub(super) fn limits(&self, all: &Self, tells_memory: bool) -> Held {
        let inherited = || all.full.and_then(|full| reached(full.with(0.0), full.max(self.most)));
        let Some(Held { requests, tokens }) = self.full.or_else(inherited) else { return Held::UNLIMITED };
        // Only one of the limits was reached: not the one that some endpoint has gone further beyond.
        if tells_memory || tokens.is_infinite() {
            Held { requests, tokens }
        } else if all.most.requests / requests > all.most.tokens / tokens {
            Held { requests: requests.max(all.most.requests), tokens }
        } else {
            Held { requests, tokens: tokens.max(all.most.tokens) }
        }
    }

    /// Expected wait for a place behind so many `requests`, beyond that at an endpoint with the `mean` number, relative to
    /// the duration of an answer. 0 if a limit is known. So the router does not find a limit while others have room.
    pub(super) fn unseen_wait(&self, requests: f64, mean: f64) -> f64 {
        /// Least and most places that engines are run with: vLLM's default is 256, or 1,024 on large GPUs.
        const PLACES: [f64; 2] = [16.0, 1024.0];
        if self.full.is_some() {
            return 0.0;
        }
        // Each doubling of the places is equally likely. So the chance that there are too few grows with each further request,
        // and so does the wait if there are.
        let likely = (mean.floor() + 1.0).max(self.most.requests).max(PLACES[0]);
        let surplus = (requests + 1.0 - likely).max(0.0);
        surplus * (surplus + 1.0) / 2.0 / likely.powi(2) / (PLACES[1] / PLACES[0]).ln()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a limit needs some instant to be learnt at")]
mod tests {
    use super::*;

    const NONE: f64 = f64::INFINITY;

    /// An endpoint, and the time.
    struct Engine(FirstTokens, Instant);

    impl Engine {
        fn running(requests: f64, tokens: f64) -> Self {
            Self(FirstTokens::default(), Instant::now()).runs(requests, tokens)
        }

        fn runs(mut self, requests: f64, tokens: f64) -> Self {
            self.0.came(self.1, Held { requests, tokens });
            self
        }

        fn late_beside(mut self, requests: f64, tokens: f64) -> Self {
            let running = Held { requests, tokens };
            self.0.missed(self.1, running, running.with(100.0));
            self
        }

        fn full_with(requests: f64, tokens: f64) -> Self {
            Self::running(requests, tokens).late_beside(requests, tokens)
        }

        fn after_minutes(self, minutes: u64) -> Self {
            Self(self.0, self.1 + Duration::from_secs(60 * minutes))
        }

        /// Its places and its memory.
        fn limits_among(&self, other: &Self) -> [f64; 2] {
            let limits = self.0.seen.limits(&Seen::at_any([&self.0.seen, &other.0.seen].into_iter()), false);
            [limits.requests, limits.tokens]
        }

        fn limits(&self) -> [f64; 2] {
            self.limits_among(self)
        }
    }

    #[test]
    fn an_endpoint_is_full_with_what_it_has_run_once_a_request_waits() {
        assert_eq!(Engine::running(32.0, 2e4).limits(), [NONE, NONE]);
        assert_eq!(Engine::full_with(32.0, 2e4).limits(), [32.0, 2e4]);
        assert_eq!(Engine::full_with(2.0, 2e4).limits(), [NONE, 2e4], "no engine has so few places");
        assert_eq!(Engine::full_with(32.0, 3e3).limits(), [32.0, NONE], "or so little memory");
    }

    #[test]
    fn a_limit_lasts_for_some_minutes_in_which_nothing_is_late() {
        let after = |minutes| Engine::full_with(32.0, 2e4).after_minutes(minutes).runs(1.0, 100.0).limits();
        assert_eq!([9, 11].map(after), [[32.0, 2e4], [NONE, NONE]]);
    }

    #[test]
    fn answers_that_may_be_preempted_do_not_prove_that_they_fit() {
        assert_eq!(Engine::running(20.0, 3e4).late_beside(20.0, 4e4).limits(), [20.0, 3e4]);
    }

    #[test]
    fn a_wait_beside_less_than_the_endpoint_can_run_had_another_reason() {
        assert_eq!(Engine::full_with(32.0, 2e4).runs(34.0, 3e4).limits(), [34.0, NONE]);
        assert_eq!(Engine::full_with(32.0, 2e4).runs(40.0, 3e4).limits(), [NONE, NONE]);
        assert_eq!(Engine::running(60.0, 4e4).late_beside(32.0, 2e4).limits(), [NONE, NONE]);
        let restarted = Engine::running(60.0, 4e4).after_minutes(2).late_beside(32.0, 2e4);
        assert_eq!(restarted.limits(), [32.0, 2e4]);
    }

    #[test]
    fn the_limit_of_one_endpoint_counts_for_others_until_they_run_more() {
        let full = Engine::full_with(32.0, 3e3);
        assert_eq!(Engine::running(10.0, 1e3).limits_among(&full), [32.0, NONE]);
        let larger = Engine::running(64.0, 6e3);
        assert_eq!([larger.limits_among(&full), full.limits_among(&larger)], [[NONE, NONE], [32.0, NONE]]);
    }

    #[test]
    fn other_endpoints_show_which_limit_was_reached() {
        let full = Engine::full_with(20.0, 3e4);
        assert_eq!(full.limits_among(&Engine::running(30.0, 3e4)), [30.0, 3e4]);
        assert_eq!(full.limits_among(&Engine::running(20.0, 9e4)), [20.0, 9e4]);
    }

    #[test]
    fn an_endpoint_may_lack_a_place_for_more_requests_than_any_has_run() {
        let seen = Engine::running(32.0, 2e4).0.seen;
        let [within, first, second] = [31.0, 32.0, 33.0].map(|requests| seen.unseen_wait(requests, 20.0));
        assert!(within == 0.0 && first > 0.0 && second > 2.0 * first, "{first}, {second}");
        assert_eq!(seen.unseen_wait(40.0, 40.0), 0.0, "the others are no better");
    }
}
