//! The state of an endpoint as operators see it: its eligibility, with the reason.

use std::time::Instant;

use super::{Eligibility, Sleep};
use crate::endpoint::Endpoint;

/// State of an endpoint, as operators see it, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    /// It gets requests.
    Healthy,
    /// It was full seconds ago: others are preferred.
    Full,
    /// Requests waited for it and were given up, or it answers a probe later than usual: others are preferred.
    Late,
    /// It fails far more requests than others, which are preferred; or it fails all, and too few others are left.
    Failing,
    /// Verification has found it at fault: others are preferred.
    Faulty,
    /// Its pod is terminating or not ready: it gets requests only if no other endpoint can.
    Unready,
    /// It was put to sleep, and gets no requests.
    Asleep,
    /// It has not listed its models yet, or since it was out.
    Unheard,
    /// It fails probes or requests, and gets no requests.
    Out,
    /// Another engine has its address, so it gets no requests.
    Replaced,
    /// An operator has paused it, so it gets no requests.
    Paused,
}

impl State {
    /// All states, in the order in which they are declared.
    pub const ALL: [Self; 11] = [
        Self::Healthy,
        Self::Full,
        Self::Late,
        Self::Failing,
        Self::Faulty,
        Self::Unready,
        Self::Asleep,
        Self::Unheard,
        Self::Out,
        Self::Replaced,
        Self::Paused,
    ];

    /// Name in metrics and in the router's state.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Full => "full",
            Self::Late => "late",
            Self::Failing => "failing",
            Self::Faulty => "faulty",
            Self::Unready => "unready",
            Self::Asleep => "asleep",
            Self::Unheard => "unheard",
            Self::Out => "out",
            Self::Replaced => "replaced",
            Self::Paused => "paused",
        }
    }
}

impl Endpoint {
    /// Its state, as operators see it.
    pub fn state(&self, now: Instant) -> State {
        let health = self.health.lock();
        match health.eligibility(now) {
            _ if self.is_paused() => State::Paused,
            Eligibility::Barred if health.is_replaced => State::Replaced,
            Eligibility::Barred if health.out => State::Out,
            Eligibility::Barred if health.sleep == Sleep::Asleep => State::Asleep,
            Eligibility::Barred => State::Unheard,
            Eligibility::Unready => State::Unready,
            Eligibility::Faulty => State::Faulty,
            _ if health.errors >= Self::ERRORS_MAX => State::Failing,
            Eligibility::Failing => State::Failing,
            Eligibility::Late | Eligibility::Paused => State::Late,
            Eligibility::Full => State::Full,
            Eligibility::Good => State::Healthy,
        }
    }
}
