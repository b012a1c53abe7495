//! Judges an engine by how its last requests have ended, beside those of its peers. What fails everywhere blames none.

use std::time::{Duration, Instant};

use tracing::warn;

use crate::endpoint::Endpoint;

/// The last 32 requests that an engine has finished.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrackRecord {
    /// A bit for each, which is set if it has failed.
    failed: u32,
    requests: u32,
    /// Time until which others are preferred. Kept until a request succeeds after that time.
    pub(super) failing_until: Option<Instant>,
    /// How often it was passed over since all of these requests last succeeded.
    times: u32,
}

impl TrackRecord {
    /// Standard deviations by which its failures have to exceed those that its peers' share predicts.
    const DEVIATIONS: f64 = 4.0;

    fn add(&mut self, has_failed: bool) {
        self.failed = self.failed << 1 | u32::from(has_failed);
        self.requests = u32::BITS.min(self.requests + 1);
    }

    fn failed_share(&self) -> f64 {
        f64::from(self.failed.count_ones()) / f64::from(self.requests.max(1))
    }

    fn is_outlier(&self, usual_share: f64) -> bool {
        let failures = self.failed.count_ones();
        let expected = f64::from(self.requests) * usual_share;
        let deviation = (expected * (1.0 - usual_share)).sqrt();
        failures >= Endpoint::ERRORS_MAX && f64::from(failures) > expected + Self::DEVIATIONS * deviation
    }

    fn is_passed_over(&self, now: Instant) -> bool {
        self.failing_until.is_some_and(|until| now < until)
    }

    /// Returns for how long it is passed over, if that begins now.
    fn fail(&mut self, now: Instant, usual_share: f64) -> Option<Duration> {
        self.add(true);
        if self.is_passed_over(now) {
            return None;
        }
        let pause = self.is_outlier(usual_share).then(|| Endpoint::AVOIDED_FOR * 2_u32.pow(self.times));
        self.failing_until = pause.map(|pause| now + pause);
        self.times = Endpoint::DOUBLINGS.min(self.times + u32::from(pause.is_some()));
        pause
    }
}

impl Endpoint {
    /// Records that it has sent a whole response.
    pub fn record_success(&self, now: Instant) {
        let record = &mut self.health.lock().track_record;
        record.add(false);
        if !record.is_passed_over(now) {
            record.failing_until = None;
        }
        if record.failed == 0 {
            record.times = 0;
        }
    }

    /// Records that it has failed a request, before its response or within it. `engines`: all of the request's model.
    pub fn record_failure<'e>(&self, now: Instant, engines: impl Iterator<Item = &'e Self>) {
        let peers = engines.filter(|other| other.id != self.id && other.serves());
        let mut shares: Vec<_> = peers.map(|peer| peer.health.lock().track_record.failed_share()).collect();
        shares.sort_by(f64::total_cmp);
        let median = shares.get(shares.len().saturating_sub(1) / 2).copied().unwrap_or(1.0);
        let pause = self.health.lock().track_record.fail(now, median);
        if let Some(pause) = pause {
            warn!(endpoint = %self.id, url = %self.url,
                "an endpoint fails far more requests than the others of its model, which are preferred for {pause:?}: \
                 see its log");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::State::{self, Failing, Healthy};

    /// The states of engines that take turns, each of which fails one in so many requests.
    fn states<const N: usize>(one_in: [u32; N]) -> [State; N] {
        let now = Instant::now();
        let engines: [_; N] =
            std::array::from_fn(|at| Endpoint::new(format!("e{at}").parse().unwrap(), "http://e", None).unwrap());
        for request in 1..100 {
            for (engine, one_in) in engines.iter().zip(one_in) {
                if request % one_in == 0 {
                    engine.record_failure(now, engines.iter());
                } else {
                    engine.record_success(now);
                }
            }
        }
        engines.each_ref().map(|engine| engine.state(now))
    }

    #[test]
    fn only_engines_that_fail_far_more_than_most_are_failing() {
        assert_eq!(states([1, 3, 1000, 1000]), [Failing, Failing, Healthy, Healthy]);
        assert_eq!(states([1, 5]), [Failing, Healthy]);
        assert_eq!(states([4, 5, 6]), [Healthy; 3]);
        assert_eq!(states([1, 1, 1]), [Healthy; 3]);
        assert_eq!(states([20, 1000]), [Healthy; 2]);
        assert_eq!(states([1]), [Healthy]);
    }

    #[test]
    fn an_engine_that_fails_its_trials_gets_them_less_and_less_often() {
        let start = Instant::now();
        let mut record = TrackRecord::default();
        let pauses = (0..600).filter_map(|second| record.fail(start + Duration::from_secs(second), 0.0));
        assert_eq!(pauses.map(|pause| pause.as_secs()).collect::<Vec<_>>(), [5, 10, 20, 40, 80, 160, 160, 160]);
    }
}
