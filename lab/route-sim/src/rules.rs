//! Routing rules by name: weft's own, those of other routers according to their sources, and an upper bound.

mod affinity;
mod guessed;
mod load;
mod oracle;
mod scored;
mod sent;
mod weft;

use crate::{Choice, Rule, Setup, View, Workload};

/// Names accepted by [`rule`].
pub const NAMES: &[&str] = &[
    "weft",
    "round-robin",
    "least-requests",
    "least-tokens",
    "longest-prefix",
    "prefix-hash",
    "sglang",
    "gie",
    "llmd",
    "dynamo",
    "dynamo-prefill",
    "greedy",
    "oracle-pool",
];

/// Creates the rule with this name; `None` if there is none.
#[must_use]
pub fn rule(name: &str, setup: &Setup, workload: &Workload) -> Option<Box<dyn Rule>> {
    if name == "weft" {
        return Some(Box::new(weft::Weft::new(setup)));
    }
    let one = || of_others(name, setup, workload);
    if setup.routers == 1 {
        return one();
    }
    Some(Box::new(Alone((0..setup.routers).map(|_| one()).collect::<Option<_>>()?)))
}

/// Routers that know nothing of each other.
struct Alone(Vec<Box<dyn Rule>>);

impl Rule for Alone {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        self.0[view.router].route(view, dice)
    }

    fn pools_memory(&self) -> bool {
        self.0[0].pools_memory()
    }
}

fn of_others(name: &str, setup: &Setup, workload: &Workload) -> Option<Box<dyn Rule>> {
    Some(match name {
        "round-robin" => Box::new(load::RoundRobin::default()),
        "least-requests" => Box::new(load::LeastRequests),
        "least-tokens" => Box::new(load::LeastTokens),
        "longest-prefix" => Box::new(affinity::LongestPrefix),
        "prefix-hash" => Box::new(affinity::PrefixHash),
        "sglang" => Box::new(affinity::Sglang::new(workload.blocks)),
        "gie" => Box::new(scored::Llmd::default_profile(setup, workload)),
        "llmd" => Box::new(scored::Llmd::precise_profile(setup, workload)),
        "dynamo" => Box::new(scored::Dynamo::new(1.0, setup, workload)),
        "dynamo-prefill" => Box::new(scored::Dynamo::new(0.0, setup, workload)),
        "greedy" => Box::new(load::Greedy),
        "oracle-pool" => Box::new(oracle::Pool),
        _ => return None,
    })
}

/// A replica with the lowest `key`. Ties are broken by `dice`.
fn least(replicas: impl IntoIterator<Item = usize>, dice: u64, key: impl Fn(usize) -> f64) -> usize {
    let mut best = f64::INFINITY;
    let mut found = Vec::new();
    for replica in replicas {
        let value = key(replica);
        if value < best {
            best = value;
            found.clear();
        }
        if value == best {
            found.push(replica);
        }
    }
    let count = found.len().max(1) as u64;
    found.get((dice % count) as usize).copied().unwrap_or(0)
}
