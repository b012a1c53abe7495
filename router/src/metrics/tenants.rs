//! Metrics by tenant, for tenants that are counted by name.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus::{Counter, CounterVec, IntCounter, IntCounterVec, Registry};
use serde::Serialize;
use weft_types::{TenantId, metrics};

/// The first tenants that send requests are counted by name, all others together. Names have no parentheses, so that no
/// tenant has one of the two other labels.
#[derive(Debug)]
pub(crate) struct Tenants {
    families: Families,
    counted_max: usize,
    counted: Mutex<BTreeMap<TenantId, Series>>,
    keyless: Series,
    others: Series,
}

/// The counters with one label.
#[derive(Debug)]
struct Series {
    requests: IntCounter,
    prompt_tokens: IntCounter,
    output_tokens: IntCounter,
    loaded_tokens: IntCounter,
    saved_seconds: Counter,
}

metrics! {
    /// Metrics of each tenant.
    struct Families {
        /// Requests, by tenant.
        requests: IntCounterVec("weft_router_tenant_requests_total"; "tenant"),
        /// Tokens of prompts, as counted by the engine, or by the router if a stream does not report them.
        prompt_tokens: IntCounterVec("weft_router_tenant_prompt_tokens_total"; "tenant"),
        /// Tokens of answers, as counted by the engine, or estimated from the text of a stream that does not report them.
        output_tokens: IntCounterVec("weft_router_tenant_output_tokens_total"; "tenant"),
        /// Prompt tokens that were loaded from a node's tiers instead of computed, as reported by the engine.
        loaded_tokens: IntCounterVec("weft_router_tenant_loaded_tokens_total"; "tenant"),
        /// Time that engines would have taken to compute the loaded tokens, at their learnt prefill speeds.
        saved_seconds: CounterVec("weft_router_tenant_saved_prefill_seconds_total"; "tenant"),
    }
}

/// What was counted of one tenant.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct TenantCounts {
    /// Its name; `(none)`: callers without a key; `(others)`: all tenants that are not counted by name.
    pub(crate) tenant: String,
    /// Requests received.
    pub(crate) requests: u64,
    /// Tokens of prompts that were answered.
    pub(crate) prompt_tokens: u64,
    /// Tokens of the answers.
    pub(crate) output_tokens: u64,
    /// Tokens that were loaded instead of computed.
    pub(crate) loaded_tokens: u64,
    /// Seconds that computing the loaded tokens would have taken.
    pub(crate) saved_seconds: f64,
}

impl Tenants {
    const KEYLESS: &str = "(none)";
    const OTHERS: &str = "(others)";

    /// Registers the families `weft_router_tenant_*`.
    pub(super) fn register(registry: &Registry, counted_max: usize) -> Self {
        let families = Families::register(registry);
        let [keyless, others] = [Self::KEYLESS, Self::OTHERS].map(|label| Series::new(&families, label));
        Self { families, counted_max, counted: Mutex::default(), keyless, others }
    }

    /// Counts a request of a tenant.
    pub(crate) fn count(&self, tenant: Option<&TenantId>) {
        self.add(tenant, |series| series.requests.inc());
    }

    /// Counts the tokens of a tenant's prompt and of its answer.
    pub(crate) fn used(&self, tenant: Option<&TenantId>, prompt_tokens: u32, output_tokens: u32) {
        self.add(tenant, |series| {
            series.prompt_tokens.inc_by(prompt_tokens.into());
            series.output_tokens.inc_by(output_tokens.into());
        });
    }

    /// Counts tokens of a tenant's prompt that were loaded, and the seconds that computing them would have taken.
    pub(crate) fn save(&self, tenant: Option<&TenantId>, loaded_tokens: u32, seconds: f64) {
        self.add(tenant, |series| {
            series.loaded_tokens.inc_by(loaded_tokens.into());
            series.saved_seconds.inc_by(seconds.max(0.0));
        });
    }

    /// Counts of each tenant with a name of its own here, of callers without a key, and of all others together.
    pub(crate) fn all(&self) -> Vec<TenantCounts> {
        let counted = self.counted.lock();
        let named = counted.iter().map(|(tenant, series)| series.counts(tenant.name().as_str()));
        named.chain([self.keyless.counts(Self::KEYLESS), self.others.counts(Self::OTHERS)]).collect()
    }

    /// The name under which a tenant's requests are counted.
    pub(crate) fn label<'t>(&self, tenant: Option<&'t TenantId>) -> &'t str {
        match tenant {
            Some(tenant) if self.counted.lock().contains_key(tenant) => tenant.name().as_str(),
            Some(_) => Self::OTHERS,
            None => Self::KEYLESS,
        }
    }

    fn add(&self, tenant: Option<&TenantId>, add: impl FnOnce(&Series)) {
        let Some(tenant) = tenant else { return add(&self.keyless) };
        let mut counted = self.counted.lock();
        if counted.len() < self.counted_max && !counted.contains_key(tenant) {
            counted.insert(tenant.clone(), Series::new(&self.families, tenant.name().as_str()));
        }
        add(counted.get(tenant).unwrap_or(&self.others));
    }
}

impl Series {
    /// Creates the series, at zero.
    fn new(families: &Families, label: &str) -> Self {
        Self {
            requests: families.requests.with_label_values(&[label]),
            prompt_tokens: families.prompt_tokens.with_label_values(&[label]),
            output_tokens: families.output_tokens.with_label_values(&[label]),
            loaded_tokens: families.loaded_tokens.with_label_values(&[label]),
            saved_seconds: families.saved_seconds.with_label_values(&[label]),
        }
    }

    fn counts(&self, label: &str) -> TenantCounts {
        TenantCounts {
            tenant: label.to_owned(),
            requests: self.requests.get(),
            prompt_tokens: self.prompt_tokens.get(),
            output_tokens: self.output_tokens.get(),
            loaded_tokens: self.loaded_tokens.get(),
            saved_seconds: self.saved_seconds.get(),
        }
    }
}
