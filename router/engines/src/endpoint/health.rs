//! Health of an endpoint, as requests and probes show it, and what that means for the next requests.
//!
//! | result of a request | the request | the endpoint |
//! |---|---|---|
//! | **an answer**, even if it is an error of the client's | is done | is healthy |
//! | **full**: 429 or 503 | goes to others, four in all; of those that have just refused another, two. If all refuse it, it is to blame | after two in a row, others are preferred for 5 s (`refusals.rs`) |
//! | **failed**: 500, 502 or 504, or the connection broke before the answer began | goes to one more. If that fails, too, the request is to blame | is out if the next probe fails; or for a second, if it failed five requests in a row and half of the engines of each of its models are left, and twice as long each further time |
//! | **broken**: the response broke off, or its stream had a server error | is over | others are preferred for 5 s, and twice as long each further time, if far more of its requests break or fail than of theirs (`track_record.rs`) |
//! | **not reached** | goes to others | is out until it passes a probe |
//! | **late**: whoever waited for the answer gave up | is over | others are preferred for 5 s, if several requests waited at once, and other endpoints sent something meanwhile while this one sent nothing; twice as long each further time |
//! | **fell silent** | goes to one more; if it may be to blame, only while others are left (`gateway/suspects.rs`) | is out until it passes a probe |
//!
//! | result of a probe | the endpoint |
//! |---|---|
//! | **none yet**, for longer than usual | may be busy: others are preferred |
//! | **none** for several probes, and no part of any answer either | hangs (`silence.rs`): it is out, and loses its requests |
//! | **refused** | is out, but keeps its requests: it may drain |
//! | **an error**, or the connection broke | as if refused, if several probes in a row fail or a request failed before |
//! | **passed**, but it sleeps (`sleep.rs`) | gets no requests, and loses those whose answers have not begun |
//!
//! `gateway/attempt.rs` has the part about the request, and [`Eligibility`] says what it means that others are preferred.

mod eligibility;
mod refusals;
mod state;
mod track_record;

use std::mem::{replace, take};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::StatusCode;
use tracing::warn;

use self::eligibility::Listing;
pub use self::eligibility::{Cutoff, Eligibility};
use self::refusals::Refusals;
pub use self::state::State;
use self::track_record::TrackRecord;
use super::silence::Silence;
use super::{Endpoint, Reply, new_number};

/// Whether an engine sleeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sleep {
    /// It was not asked yet.
    #[default]
    Unknown,
    /// It cannot sleep.
    Never,
    /// It runs requests.
    Awake,
    /// It queues requests for a short time, such as while its weights are updated: others are preferred.
    SchedulerPaused,
    /// It has given up its memory, and gets no requests.
    Asleep,
}

/// What a probe found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe {
    /// It answered with a success.
    Passed,
    /// It answers, but has nothing at the path of the probe, and never had. This counts as passed, since not all
    /// engines have such a path.
    NoSuchPath,
    /// It answered with an error.
    Failed(StatusCode),
    /// It closed the connection without an answer.
    HungUp,
    /// Its host refused the connection: nothing listens there.
    Refused,
    /// Its host did not accept a connection.
    Unreachable,
    /// It accepted the connection, but did not answer in time.
    Silent,
}

/// How a probe changed whether an endpoint gets requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// It is as healthy as before.
    None,
    /// It gets no requests from now on.
    Out,
    /// It gets requests again.
    Back,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    out: bool,
    sleep: Sleep,
    /// Its pod is terminating, or fails its readiness probe.
    is_unready: bool,
    /// Verification has found it at fault.
    is_faulty: bool,
    /// Another engine has its address.
    is_replaced: bool,
    listing: Listing,
    /// Time until which it still counts as full, failing or late, unless the request that tries it ends before.
    trial_until: Option<Instant>,
    /// Whether the endpoint has ever answered a probe with 2xx.
    has_probe_path: bool,
    /// Failed probes in a row.
    failed_probes: u32,
    silence: Silence,
    /// Whether the endpoint is out as soon as the next probe fails, unless it is only silent.
    in_doubt: bool,
    /// How often failed requests put the endpoint out since it last answered one.
    failed_requests: u32,
    /// Failed requests in a row.
    errors: u32,
    /// Time until which a passed probe does not bring it back.
    not_before: Option<Instant>,
    refusals: Refusals,
    track_record: TrackRecord,
    /// Time until which others are preferred, since the endpoint was late. Kept until it sends part of an answer.
    late_until: Option<Instant>,
    /// How often the endpoint was late since it last sent part of an answer.
    late_times: u32,
    /// When the endpoint last sent part of an answer.
    last_response: Option<Instant>,
    /// The same for a part of a body. Engines send the head of a stream at once, but its tokens when a step ends.
    last_token: Option<Instant>,
    /// When a request to the endpoint was last given up, if it has sent nothing since.
    given_up: Option<Instant>,
    /// Time for which requests that were given up had waited, since the endpoint last sent something, or since that
    /// time last exceeded the limit.
    waited: Duration,
}

impl Health {
    /// The endpoint sent part of an answer: it does not hang.
    fn responded(&mut self, now: Instant) {
        (self.last_response, self.late_until, self.late_times) = (Some(now), None, 0);
        (self.given_up, self.waited) = (None, Duration::ZERO);
    }

    /// Whether the answer to a probe is overdue, and nothing else has come.
    fn is_overdue(&self, now: Instant) -> bool {
        self.silence.is_overdue(now, self.last_response)
    }
}

impl Endpoint {
    /// How long others are preferred to a full or late endpoint. It is short, since trying the endpoint again costs less
    /// than leaving its cache unused. If it stays late, the time doubles each time.
    const AVOIDED_FOR: Duration = Duration::from_secs(5);
    /// An answer that is overdue by this much may never come.
    const LATE: Duration = Duration::from_secs(5);
    /// A failing endpoint that answers probes gets its next request after this, doubled with each failure in a row.
    const OUT_FIRST: Duration = Duration::from_secs(1);
    /// Most times that either is doubled: up to 160 s, and 32 s.
    const DOUBLINGS: u32 = 5;
    /// Failed requests in a row after which it gets none. An endpoint that fails everything is idle, and would attract
    /// more requests than the others.
    pub const ERRORS_MAX: u32 = 5;

    /// Whether the endpoint failed, was full or was late, and has answered no request since.
    pub fn was_unable(&self) -> bool {
        let health = self.health.lock();
        let Refusals { last, full_until, .. } = health.refusals;
        health.errors > 0 || last.or(full_until).or(health.late_until).or(health.track_record.failing_until).is_some()
    }

    /// Records the status of the endpoint's answer to a request; `None`: there was none. It is counted whoever caused
    /// an error.
    pub fn replied(&self, now: Instant, status: Option<StatusCode>) {
        self.answers.count(status);
        let Some(status) = status else { return };
        let mut health = self.health.lock();
        health.responded(now);
        if Reply::of(status) == Reply::Full {
            health.refusals.last = Some(now);
        } else {
            health.refusals.end(now);
        }
    }

    /// Records that the endpoint sent part of an answer's body: it does not hang.
    pub fn record_response(&self, now: Instant) {
        let mut health = self.health.lock();
        health.responded(now);
        health.last_token = Some(now);
    }

    /// When it last did that.
    pub fn last_token(&self) -> Option<Instant> {
        self.health.lock().last_token
    }

    /// When the endpoint last sent part of an answer.
    pub fn last_response(&self) -> Option<Instant> {
        self.health.lock().last_response
    }

    /// Records that a request was given up before its answer began. The request was sent at `since`, and its answer was
    /// expected to take `expected`. `others`: when another engine of the model last sent something. If only this one
    /// sends nothing, it may hang, though it passes its probes.
    pub fn given_up(&self, now: Instant, since: Instant, expected: Duration, others: Option<Instant>) {
        let mut health = self.health.lock();
        // While it counts as late, requests that are given up tell nothing new.
        if health.late_until.is_some_and(|until| now < until) {
            return;
        }
        health.trial_until = None;
        let last = health.given_up.replace(now);
        let was_late = health.late_until.is_some();
        let from = last.into_iter().chain(health.last_response).fold(since, Instant::max);
        health.waited += now.saturating_duration_since(from);
        if health.waited < expected + Self::LATE || !was_late && others <= Some(from) {
            return;
        }
        // A single request is only logged, and so is one that was sent after the last one was given up: they may come
        // from one impatient client.
        if was_late || last.is_some_and(|last| since < last) {
            let pause = Self::AVOIDED_FOR * 2_u32.pow(health.late_times.min(Self::DOUBLINGS));
            // Randomised, so that not all routers try it again at once.
            health.late_until = Some(now + pause.mul_f64(rand::random_range(1.0..1.5)));
            health.late_times = health.late_times.saturating_add(1);
        }
        let passes = health.failed_probes == 0 && !health.is_overdue(now);
        let seconds = take(&mut health.waited).as_secs();
        drop(health);
        if passes && self.errors.is_due() {
            warn!(
                endpoint = %self.id, url = %self.url,
                "requests waited {seconds} s for this endpoint without an answer, while others answered. Unless its \
                 answers normally take that long, it hangs, although it passes its probes: restart it"
            );
        }
    }

    /// Records an answer that went to the client.
    pub fn record_answer(&self) {
        let mut health = self.health.lock();
        (health.failed_requests, health.errors) = (0, 0);
    }

    /// Records that the endpoint failed a request. Returns how many it has failed in a row.
    pub fn record_error(&self) -> u32 {
        let mut health = self.health.lock();
        health.in_doubt = true;
        health.errors = health.errors.saturating_add(1);
        health.errors
    }

    /// Records that the endpoint failed a request that another one failed, too. However many such requests there are,
    /// they count as one.
    pub fn record_shared_error(&self) {
        let mut health = self.health.lock();
        (health.in_doubt, health.errors) = (true, 1);
    }

    /// Records a failure for which the endpoint may not be to blame: the next probe decides.
    pub fn record_doubtful_error(&self) {
        self.health.lock().in_doubt = true;
    }

    /// Puts the endpoint out at once. Returns for how long at least; `None`: it is out already, and requests that were
    /// in flight then do not prolong that.
    pub fn failed(&self, now: Instant) -> Option<Duration> {
        let mut health = self.health.lock();
        if health.out {
            return None;
        }
        let pause = Self::OUT_FIRST * 2_u32.pow(health.failed_requests.min(Self::DOUBLINGS));
        health.failed_requests = health.failed_requests.saturating_add(1);
        health.not_before = Some(now + pause);
        self.put_out(&mut health);
        Some(pause)
    }

    /// Whether the endpoint has the path of probes. If it answers 404 nevertheless, something else may be answering at
    /// its address, such as the default backend of an ingress.
    pub(crate) fn has_probe_path(&self) -> bool {
        self.health.lock().has_probe_path
    }

    /// Records that a probe is about to be sent. Returns how long to wait for its answer: `least`, or longer if the
    /// endpoint takes long when it is healthy.
    pub fn probing(&self, now: Instant, least: Duration) -> Duration {
        self.health.lock().silence.ask(now, least)
    }

    /// Records the result of a probe; `failures_max` failed ones in a row put the endpoint out.
    pub fn probed(&self, probe: Probe, now: Instant, failures_max: u32) -> Change {
        let mut health = self.health.lock();
        health.has_probe_path |= probe == Probe::Passed;
        let goes = match probe {
            Probe::Passed | Probe::NoSuchPath => {
                health.silence.passed(now);
                (health.failed_probes, health.in_doubt) = (0, false);
                return self.bring_back(&mut health, now);
            }
            // A process that runs accepts connections, however busy it is.
            Probe::Refused => {
                health.silence.ended();
                true
            }
            Probe::Failed(_) | Probe::HungUp => {
                health.silence.ended();
                false
            }
            Probe::Unreachable | Probe::Silent => {
                let heard = health.last_response;
                let is_reached = probe == Probe::Silent;
                let hangs = health.silence.goes_on(now, heard, failures_max, is_reached);
                if hangs {
                    self.silent.notify_waiters();
                }
                hangs
            }
        };
        if probe != Probe::Silent {
            health.failed_probes = health.failed_probes.saturating_add(1);
        }
        let has_failed = probe != Probe::Silent && (take(&mut health.in_doubt) || health.failed_probes >= failures_max);
        if goes || has_failed { self.put_out(&mut health) } else { Change::None }
    }

    /// Whether it sleeps.
    pub fn sleep(&self) -> Sleep {
        self.health.lock().sleep
    }

    pub(crate) fn set_sleep(&self, sleep: Sleep) {
        self.health.lock().sleep = sleep;
        if sleep == Sleep::Asleep {
            self.silent.notify_waiters();
        }
    }

    /// Resolves when the endpoint hangs or sleeps, so that requests that wait for a first byte can stop waiting. Returns whether
    /// a request that has waited since this was called may be to blame.
    pub(crate) async fn until_it_hangs(&self) -> bool {
        let sent = Instant::now();
        self.silent.notified().await;
        self.health.lock().silence.is_blamed_on(sent)
    }

    /// Whether the endpoint hangs. One that answers probes with an error, as one that drains does, may still finish its
    /// answers.
    pub fn hangs(&self) -> bool {
        let health = self.health.lock();
        health.silence.is_hang(health.last_response)
    }

    fn bring_back(&self, health: &mut Health, now: Instant) -> Change {
        if !health.out || health.not_before.is_some_and(|at| now < at) {
            return Change::None;
        }
        // What was learnt while it was out may concern the process before a restart.
        self.forget();
        health.out = false;
        if health.listing == Listing::Confirmed {
            health.listing = Listing::Outdated;
        }
        if health.sleep == Sleep::Never {
            health.sleep = Sleep::Unknown;
        }
        // It may have been restarted, and work again. One more error puts it out again.
        health.errors = health.errors.min(Self::ERRORS_MAX - 1);
        health.refusals = Refusals::default();
        health.track_record = TrackRecord::default();
        (health.late_until, health.late_times) = (None, 0);
        (health.given_up, health.waited) = (None, Duration::ZERO);
        Change::Back
    }

    fn put_out(&self, health: &mut Health) -> Change {
        if replace(&mut health.out, true) {
            return Change::None;
        }
        self.forget();
        Change::Out
    }

    /// Forgets what the endpoint was sent and which program it is: it may have lost its cache, or be another program
    /// now.
    fn forget(&self) {
        self.number.store(new_number(), Ordering::Relaxed);
        *self.program.lock() = None;
        self.limits.forget();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint() -> Endpoint {
        Endpoint::new("e1".parse().unwrap(), "http://e", None).unwrap()
    }

    #[test]
    fn a_failed_request_puts_it_out_at_once_and_for_longer_each_time() {
        let endpoint = endpoint();
        let start = Instant::now();
        let at = |seconds: f64| start + Duration::from_secs_f64(seconds);
        assert_eq!(endpoint.failed(at(0.0)), Some(Duration::from_secs(1)));
        assert_eq!(endpoint.failed(at(0.0)), None, "it was out already");
        assert!(!endpoint.serves());
        assert_eq!(endpoint.probed(Probe::Passed, at(0.9), 3), Change::None);
        assert_eq!(
            endpoint.probed(Probe::Passed, at(1.1), 3),
            Change::Back,
            "one crash, however many requests met it: 1 s"
        );
        assert_eq!(endpoint.failed(at(2.0)), Some(Duration::from_secs(2)));
        assert_eq!(endpoint.probed(Probe::Passed, at(3.9), 3), Change::None);
        assert_eq!(endpoint.probed(Probe::Passed, at(4.1), 3), Change::Back);
        endpoint.record_answer();
        assert_eq!(endpoint.failed(at(5.0)), Some(Duration::from_secs(1)), "it answered in between");
    }

    #[test]
    fn failed_probes_in_a_row_put_it_out_and_a_refused_one_does_at_once() {
        let endpoint = endpoint();
        let now = Instant::now();
        let failed = Probe::Failed(StatusCode::SERVICE_UNAVAILABLE);
        for probe in [failed, Probe::HungUp, Probe::Passed, Probe::HungUp, Probe::Unreachable] {
            assert_eq!(endpoint.probed(probe, now, 3), Change::None);
        }
        assert_eq!(endpoint.probed(failed, now, 3), Change::Out);
        assert_eq!(endpoint.probed(Probe::Passed, now, 3), Change::Back);
        assert_eq!(endpoint.probed(Probe::Refused, now, 3), Change::Out);
        assert!(!endpoint.hangs(), "it may drain");
    }

    #[test]
    fn after_a_doubtful_failure_the_next_probe_alone_decides() {
        let endpoint = endpoint();
        let now = Instant::now();
        endpoint.record_doubtful_error();
        assert!(endpoint.serves());
        assert_eq!(endpoint.probed(Probe::Passed, now, 3), Change::None);
        assert_eq!(endpoint.probed(Probe::HungUp, now, 3), Change::None, "the passed probe ended the doubt");
        assert_eq!(endpoint.record_error(), 1);
        assert_eq!(endpoint.probed(Probe::HungUp, now, 3), Change::Out);
    }

    #[test]
    fn failed_requests_count_only_in_a_row() {
        let endpoint = endpoint();
        let now = Instant::now();
        assert_eq!([endpoint.record_error(), endpoint.record_error()], [1, 2]);
        endpoint.record_answer();
        assert_eq!(endpoint.record_error(), 1);
        for errors in 2..=Endpoint::ERRORS_MAX {
            assert_eq!(endpoint.record_error(), errors);
        }
        assert_eq!(endpoint.state(now), State::Failing);
        assert_eq!(endpoint.probed(Probe::Refused, now, 1), Change::Out);
        assert_eq!(endpoint.probed(Probe::Passed, now, 1), Change::Back);
        assert_eq!(endpoint.state(now), State::Healthy);
        assert_eq!(endpoint.record_error(), Endpoint::ERRORS_MAX, "one more is enough");
    }

    #[test]
    fn the_head_of_an_answer_shows_that_it_is_alive_but_not_that_a_step_has_ended() {
        let endpoint = endpoint();
        let token = Instant::now();
        let head = token + Duration::from_millis(5);
        endpoint.record_response(token);
        endpoint.replied(head, Some(StatusCode::OK));
        assert_eq!([endpoint.last_token(), endpoint.last_response()], [Some(token), Some(head)]);
    }

    #[test]
    fn it_hangs_if_nothing_comes_from_it_for_several_probes() {
        let endpoint = endpoint();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let probe = |from| {
            let within = endpoint.probing(at(from), Duration::from_secs(8));
            endpoint.probed(Probe::Silent, at(from) + within, 3)
        };
        endpoint.record_doubtful_error();
        assert_eq!(probe(0), Change::None, "a busy engine answers no probe, whatever it did before");
        assert_eq!((endpoint.state(at(8)), endpoint.eligibility(at(8))), (State::Late, Eligibility::Late));
        assert_eq!(probe(8), Change::None);
        endpoint.record_response(at(20));
        assert_eq!(endpoint.state(at(20)), State::Healthy);
        assert_eq!([probe(16), probe(24), probe(32)], [Change::None; 3], "it sent a token");
        assert!(!endpoint.hangs());
        assert_eq!(probe(40), Change::Out);
        assert!(endpoint.hangs());
        endpoint.record_response(at(49));
        assert!(!endpoint.hangs());
        assert_eq!(endpoint.probed(Probe::Passed, at(50), 3), Change::Back);
    }

    #[test]
    fn others_are_preferred_to_a_full_endpoint_for_some_seconds() {
        let endpoint = endpoint();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for _ in 0..2 {
            assert_eq!(endpoint.state(start), State::Healthy);
            endpoint.replied(start, Some(StatusCode::TOO_MANY_REQUESTS));
            endpoint.blame_for_refusal(start);
        }
        endpoint.replied(at(1), Some(StatusCode::OK));
        assert_eq!((endpoint.state(at(2)), endpoint.eligibility(at(2))), (State::Full, Eligibility::Full));
        assert_eq!((endpoint.state(at(5)), endpoint.eligibility(at(5))), (State::Healthy, Eligibility::Good));
        assert!(endpoint.was_unable(), "a full endpoint still answers the requests that it has");
        endpoint.replied(at(5), Some(StatusCode::OK));
        assert!(!endpoint.was_unable());
    }

    #[test]
    fn it_is_late_if_it_alone_sends_nothing_while_several_requests_wait() {
        let expected = Duration::from_secs(1);
        /// When each request was sent and given up, when something came from this engine and from another, its state,
        /// and whether the log says that it may hang.
        type Case = (&'static [(u64, u64)], Option<u64>, u64, State, bool);
        let cases: [Case; 6] = [
            (&[(0, 2), (1, 8)], None, 7, State::Late, true),
            (&[(0, 2), (1, 5), (4, 8)], None, 7, State::Late, true),
            (&[(0, 2), (1, 8)], Some(4), 7, State::Healthy, false),
            // All engines hang.
            (&[(0, 2), (1, 8)], None, 1, State::Healthy, false),
            // One impatient client tries again and again.
            (&[(0, 60)], None, 59, State::Healthy, true),
            (&[(0, 9), (9, 18), (18, 27)], None, 26, State::Healthy, true),
        ];
        for (given_up, heard, others, state, is_logged) in cases {
            let endpoint = endpoint();
            let start = Instant::now();
            let at = |seconds| start + Duration::from_secs(seconds);
            for (sent, left) in given_up {
                if let Some(seconds) = heard.filter(|seconds| seconds < left) {
                    endpoint.record_response(at(seconds));
                }
                endpoint.given_up(at(*left), at(*sent), expected, Some(at(others)));
            }
            let last = given_up.last().map_or(0, |(_, left)| *left);
            assert_eq!(endpoint.state(at(last)), state, "{given_up:?} {heard:?} {others}");
            assert_eq!(!endpoint.errors.is_due(), is_logged, "{given_up:?} {heard:?} {others}");
            endpoint.record_response(at(last));
            assert_eq!(endpoint.state(at(last)), State::Healthy, "it sent something");
        }
    }

    #[test]
    fn an_endpoint_that_stays_late_is_tried_less_and_less_often() {
        let endpoint = endpoint();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut now = 8;
        endpoint.given_up(at(2), at(0), Duration::ZERO, None);
        endpoint.given_up(at(now), at(1), Duration::ZERO, Some(at(7)));
        for seconds in [5, 10, 20, 40, 80, 160, 160] {
            endpoint.given_up(at(now), at(1), Duration::ZERO, Some(at(now)));
            assert_eq!(endpoint.state(at(now + seconds - 1)), State::Late);
            now += 2 * seconds;
            assert_eq!(endpoint.state(at(now)), State::Healthy, "it is to be tried again after {seconds} s");
            // One request is enough then, whether or not others send anything.
            endpoint.given_up(at(now), at(now - 5), Duration::ZERO, None);
        }
        endpoint.record_response(at(now));
        endpoint.given_up(at(now + 2), at(now), Duration::ZERO, None);
        endpoint.given_up(at(now + 8), at(now + 1), Duration::ZERO, Some(at(now + 7)));
        assert_eq!(endpoint.state(at(now + 8)), State::Late);
        assert_eq!(endpoint.state(at(now + 16)), State::Healthy, "something came in between");
    }

    #[test]
    fn an_endpoint_that_is_back_is_neither_full_nor_late() {
        let endpoint = endpoint();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        endpoint.given_up(at(2), at(0), Duration::ZERO, None);
        endpoint.given_up(at(8), at(1), Duration::ZERO, Some(at(7)));
        endpoint.full(at(8), "it says so");
        assert_eq!(endpoint.state(at(8)), State::Late);
        assert_eq!(endpoint.probed(Probe::Refused, at(8), 1), Change::Out);
        assert_eq!(endpoint.probed(Probe::Passed, at(9), 1), Change::Back);
        assert_eq!((endpoint.state(at(9)), endpoint.eligibility(at(9))), (State::Healthy, Eligibility::Good));
    }
}
