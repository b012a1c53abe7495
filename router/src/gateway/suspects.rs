//! Keeps requests that may hang engines from taking down a fleet (docs/adr/0033).
//!
//! A request is a suspect if its engine fell silent after it got it. Most suspects are harmless, so each gets one more
//! try, but only in one half of the healthy engines. If that engine falls silent, too, the request is refused for a while.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Buf;
use parking_lot::RwLock;
use weft_engines::endpoint::{Endpoint, PrefillRole, State};
use weft_engines::models::Model;
use weft_engines::upstream::Bodies;
use weft_types::EndpointId;

/// Requests after which two engines fell silent, the oldest first, with the time until which each is refused.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    digests: RwLock<VecDeque<(u64, Instant)>>,
    keys: RandomState,
}

impl Quarantine {
    /// Longer than clients repeat a request, and than an engine takes to restart.
    const KEPT_FOR: Duration = Duration::from_secs(600);
    /// More than wait at an engine that hangs. Beyond that, the oldest is forgotten.
    const REQUESTS_MAX: usize = 1024;

    pub(super) fn add(&self, now: Instant, body: &Bodies) {
        let digest = self.digest(body);
        let mut digests = self.digests.write();
        if digests.len() == Self::REQUESTS_MAX {
            digests.pop_front();
        }
        digests.push_back((digest, now + Self::KEPT_FOR));
    }

    /// Whether a request is refused. Its body is read only while some request is.
    pub(super) fn has(&self, now: Instant, body: &Bodies) -> bool {
        // Without a body, a request has nothing that could hang an engine.
        if self.digests.read().back().is_none_or(|(_, until)| *until <= now) || body.plain.bytes() == 0 {
            return false;
        }
        let digest = self.digest(body);
        self.digests.read().iter().any(|(known, until)| *known == digest && now < *until)
    }

    /// With the salt, so that one tenant cannot have another's requests refused.
    fn digest(&self, body: &Bodies) -> u64 {
        let mut hasher = self.keys.build_hasher();
        hasher.write(&body.salt);
        let mut rest = body.plain.read();
        while rest.has_remaining() {
            hasher.write(rest.chunk());
            rest.advance(rest.chunk().len());
        }
        hasher.finish()
    }
}

/// Endpoints of a model that get no suspects: all but the first half of the healthy ones, rounded down. So the last
/// healthy one never gets any, and the suspects of all routers go to the same half.
pub(super) fn spared(model: &Model, now: Instant) -> Vec<EndpointId> {
    let endpoints = || model.served.iter().map(|served| &*served.endpoint);
    // Of engines that work in pairs, some of each kind have to be left.
    let kind = |one: &Endpoint| match one.prefill_role {
        PrefillRole::ForItself => 0,
        PrefillRole::ForOthers => 1,
        PrefillRole::ForDecoders { .. } => 2,
        PrefillRole::Decodes => 3,
    };
    let mut healthy: [Vec<&EndpointId>; 4] = Default::default();
    for endpoint in endpoints().filter(|one| one.state(now) <= State::Full) {
        healthy[kind(endpoint)].push(&endpoint.id);
    }
    let is_spared = |one: &&Endpoint| {
        let alike = &healthy[kind(one)];
        alike[..alike.len() / 2].binary_search(&&one.id).is_err()
    };
    endpoints().filter(is_spared).map(|one| one.id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn body(text: &str, salt: &'static str) -> Bodies {
        Bodies { plain: Bytes::from(text.to_owned()).into(), salt: salt.into(), ..Bodies::default() }
    }

    #[test]
    fn a_request_is_refused_for_a_while_and_only_for_its_tenant() {
        let quarantine = Quarantine::default();
        let now = Instant::now();
        quarantine.add(now, &body("poison", "a"));
        assert!(quarantine.has(now, &body("poison", "a")));
        assert!(!quarantine.has(now, &body("poison", "b")) && !quarantine.has(now, &body("other", "a")));
        assert!(!quarantine.has(now + Quarantine::KEPT_FOR, &body("poison", "a")));
        for number in 0..Quarantine::REQUESTS_MAX {
            quarantine.add(now, &body(&number.to_string(), "a"));
        }
        assert!(!quarantine.has(now, &body("poison", "a")), "their number is bounded");
    }
}
