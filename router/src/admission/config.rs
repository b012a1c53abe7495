//! Configuration of admission control.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use weft_policy::{Bounds, Priority, Share};
use weft_service::config::duration;
use weft_types::TenantId;

/// Which requests go to the engines first, when there are more than may be there at the same time.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdmissionConfig {
    /// Maximum number of this router's requests that are at engines at the same time; further requests wait in a queue.
    /// Default 0: no limit, and no queue. A good value is about as many as all engines together decode well at once.
    pub passing: usize,
    /// Maximum number of requests in the queue. If one more arrives, the one that would have its turn last is answered
    /// 429 with `Retry-After`. Requests in the queue count as in flight, and their bodies stay in memory. Default 1024.
    pub waiting: usize,
    /// Timeout for a request in the queue, after which it is answered 429. A request may ask for a shorter one with the
    /// header `x-weft-deadline-ms`. If the queue has been moving so slowly that a request would wait longer, it is
    /// answered 429 at once. Default 30 s.
    #[serde(with = "duration")]
    pub wait_within: Duration,
    /// Whether requests wait in the router while all engines of their model are full, so that each goes to the engine
    /// that has room first (docs/overload.md). With false, they wait in the engines' queues. Default true.
    pub hold: bool,
    /// Longest time that a request with a new prompt waits in the router, so that engines do not evict the contexts of
    /// sessions that are about to go on (docs/overload.md). It needs `hold`. Default 0 s: by how much time they lose,
    /// and how many requests wait.
    #[serde(with = "duration")]
    pub reserve_within: Duration,
    /// Settings of each tenant that `tenants` does not name, and of callers without an API key.
    pub tenant: TenantShare,
    /// Settings of single tenants, by name. Default none.
    pub tenants: BTreeMap<TenantId, TenantShare>,
}

/// Limits and priorities of one tenant.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantShare {
    /// Weight of the tenant when requests of several tenants wait: prompt tokens are let through in proportion to the
    /// weights. Default 0: the weight that `weft tenant set-weight` gave it, or 100 if metadata knows no such tenant.
    pub weight: f64,
    /// Maximum number of tokens per second, on average, in prompts and answers together; requests beyond it are
    /// answered 429 with `Retry-After`. A prompt is charged when it arrives: one token for 4 bytes of its body, and at
    /// most 4,096 for an image or another file in it. An answer is charged when it has ended, by the engine's count,
    /// together with prompt tokens beyond that estimate. No answer is cut off, but the next requests are refused until
    /// the excess is made up for. Default 0: no limit.
    pub tokens_per_second: f64,
    /// Maximum number of tokens at once after a pause. Default 0: ten seconds' worth of `tokens_per_second`.
    pub burst_tokens: f64,
    /// Priority of requests that do not ask for one: `low`, `normal` or `high`. Requests with a higher priority leave
    /// the queue first. Default `normal`.
    pub priority: Priority,
    /// Highest priority that requests may ask for with the header `x-weft-priority`. Default `normal`.
    pub priority_max: Priority,
}

impl AdmissionConfig {
    pub(super) fn bounds(&self) -> Bounds {
        Bounds { passing: self.passing, waiting: self.waiting }
    }

    pub(super) fn share(&self, tenant: Option<&TenantId>) -> &TenantShare {
        tenant.and_then(|tenant| self.tenants.get(tenant)).unwrap_or(&self.tenant)
    }

    /// Names and values of the numeric settings, none of which may be negative.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let ours = |names: [&'static str; 3], share: &TenantShare| {
            names.into_iter().zip([share.weight, share.tokens_per_second, share.burst_tokens])
        };
        const ALL: [&str; 3] =
            ["admission.tenant.weight", "admission.tenant.tokens_per_second", "admission.tenant.burst_tokens"];
        const EACH: [&str; 3] =
            ["admission.tenants.weight", "admission.tenants.tokens_per_second", "admission.tenants.burst_tokens"];
        ours(ALL, &self.tenant).chain(self.tenants.values().flat_map(move |share| ours(EACH, share)))
    }
}

impl TenantShare {
    /// Default of `burst_tokens`, in seconds at `tokens_per_second`.
    const BURST_SECONDS: f64 = 10.0;

    /// `weight`: the tenant's weight in metadata, which applies unless one is configured.
    pub(super) fn to_policy(self, weight: u16) -> Share {
        let burst_tokens = match self.burst_tokens {
            0.0 => self.tokens_per_second * Self::BURST_SECONDS,
            tokens => tokens,
        };
        let weight = if self.weight > 0.0 { self.weight } else { f64::from(weight.max(1)) };
        Share { weight, tokens_per_second: self.tokens_per_second, burst_tokens }
    }

    pub(super) fn priority(&self, asked: Option<Priority>) -> Priority {
        asked.map_or(self.priority, |asked| asked.min(self.priority_max))
    }
}

impl Default for AdmissionConfig {
    fn default() -> Self {
        Self {
            passing: 0,
            waiting: 1024,
            wait_within: Duration::from_secs(30),
            hold: true,
            reserve_within: Duration::ZERO,
            tenant: TenantShare::default(),
            tenants: BTreeMap::new(),
        }
    }
}

impl Default for TenantShare {
    fn default() -> Self {
        let priority = Priority::Normal;
        let priority_max = Priority::Normal;
        Self { weight: 0.0, tokens_per_second: 0.0, burst_tokens: 0.0, priority, priority_max }
    }
}
