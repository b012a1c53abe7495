//! The last requests: how long they took, and how long they would have taken without the nodes' tiers.

use serde_json::{Value, json};
use weft_prompts::fingerprints::Fingerprints;
use weft_types::EndpointId;

use super::tree::{Branch, Prompt, grow};
use crate::explain::{Entry, Record};

/// Most requests that the page looks back at.
pub(super) const DECISIONS_MAX: usize = 512;
/// Most requests that the page lists.
const LISTED_MAX: usize = 100;

/// Learnt prefill speed of an endpoint, in tokens a second.
type Prefill<'a> = &'a dyn Fn(&EndpointId) -> Option<f64>;

/// The last requests as JSON, newest first, with sums of what they found cached.
pub(super) fn describe(records: &[Entry], prefill: Prefill<'_>) -> Value {
    let mut sums = Sums::default();
    let decisions: Vec<Value> = records.iter().map(|record| sums.add(&record.lock(), prefill)).collect();
    json!({
        "prompt_tokens": sums.prompt_tokens,
        "hit_tokens": sums.hit_tokens,
        "loaded_tokens": sums.loaded_tokens,
        "ttft_seconds": quantiles(&mut sums.ttft),
        "ttft_seconds_without": quantiles(&mut sums.ttft_without),
        "waiting": waiting(records),
        "decisions": &decisions[..decisions.len().min(LISTED_MAX)],
    })
}

/// Sessions that wait for a tool. `records`: newest first.
fn waiting(records: &[Entry]) -> Vec<Value> {
    let mut newer: Vec<Fingerprints> = Vec::new();
    let mut waiting = Vec::new();
    for record in records {
        let record = record.lock();
        let prompt = &record.prompt.fingerprints;
        let went_on = newer.iter().any(|later| later.common_tokens(prompt) == prompt.tokens());
        if let Some(waits) = record.waits.as_ref().filter(|waits| !went_on && !waits.left().is_zero())
            && waiting.len() < LISTED_MAX
        {
            waiting.push(json!({
                "request": record.request,
                "model": *record.model,
                "tenant": record.tenant,
                "node": waits.node,
                "blocks": waits.blocks,
                "tool": waits.tool,
                "age_seconds": waits.since.elapsed().as_secs_f64(),
                "left_seconds": waits.left().as_secs_f64(),
            }));
        }
        newer.push(prompt.clone());
    }
    waiting
}

/// The prefixes that the prompts of these requests share.
pub(super) fn prefixes(records: &[Entry]) -> Vec<Branch> {
    // Copied, so that no request waits for a record while the tree is built.
    let copies: Vec<_> = records
        .iter()
        .map(|record| record.lock())
        .map(|record| (record.model.clone(), tenant(&record), record.prompt.fingerprints.clone()))
        .collect();
    let prompts =
        copies.iter().map(|(model, tenant, fingerprints)| Prompt { model, tenant, chunks: fingerprints.chunks() });
    grow(prompts.collect())
}

fn tenant(record: &Record) -> String {
    record.tenant.as_ref().map(ToString::to_string).unwrap_or_default()
}

#[derive(Default)]
struct Sums {
    /// Tokens of prompts whose engine reports how many were cached, unless another engine had just computed them for
    /// it.
    prompt_tokens: u64,
    hit_tokens: u64,
    loaded_tokens: u64,
    ttft: Vec<f64>,
    ttft_without: Vec<f64>,
}

impl Sums {
    fn add(&mut self, record: &Record, prefill: Prefill<'_>) -> Value {
        // Both counts are the engine's, so that one is a part of the other: the router may have estimated the prompt's
        // tokens.
        let reported = record.usage.and_then(|usage| Some((usage.prompt_tokens, usage.cached_tokens?)));
        let loaded_tokens = record.loaded_tokens;
        if let (Some((prompt_tokens, hit_tokens)), None) = (reported, &record.handed_over) {
            self.prompt_tokens += u64::from(prompt_tokens);
            self.hit_tokens += u64::from(hit_tokens);
            self.loaded_tokens += u64::from(loaded_tokens);
        }
        let ttft = record.ttft.map(|took| took.as_secs_f64());
        let picked = record.attempts.last().map(|attempt| &attempt.picked);
        // Without the tiers, the loaded tokens would have been computed, and not loaded.
        let without = ttft.zip(picked).zip(record.endpoint().and_then(prefill)).map(|((ttft, picked), rate)| {
            let loading = if loaded_tokens > 0 { picked.terms.fetch_seconds } else { 0.0 };
            (ttft - loading).max(0.0) + f64::from(loaded_tokens) / rate
        });
        self.ttft.extend(ttft);
        self.ttft_without.extend(without);
        json!({
            "request": record.request,
            "age_seconds": record.at.elapsed().as_secs_f64(),
            "model": *record.model,
            "tenant": record.tenant,
            "prompt_tokens": reported.map_or(record.prompt.tokens, |(prompt_tokens, _)| prompt_tokens),
            "hit_tokens": reported.map(|(_, hit_tokens)| hit_tokens),
            "loaded_tokens": loaded_tokens,
            "expected_tokens": record.expected_hit_tokens(),
            "source": picked.map(|picked| picked.terms.source),
            "endpoint": record.endpoint(),
            "ttft_seconds": ttft,
            "expected_seconds": picked.map(|picked| picked.terms.ttft_seconds()),
            "outcome": record.ended.map(|(outcome, _)| outcome.as_str()),
        })
    }
}

/// Number of samples, their median and their 95th percentile; `None` if there are none.
fn quantiles(samples: &mut [f64]) -> Option<Value> {
    let last = samples.len().checked_sub(1)?;
    samples.sort_unstable_by(f64::total_cmp);
    Some(json!({ "count": samples.len(), "p50": samples[last / 2], "p95": samples[last * 95 / 100] }))
}
