//! Keeps the last routing decisions, so that `weft explain` can say why a request went where it did.
//!
//! A record has the decision, what was predicted, and what happened. Of the prompt, it has counts and fingerprints, but
//! no text. Records are bounded in number and in bytes; the oldest are dropped first.
//!
//! A record has few allocations of its own. They outlive thousands of requests, so the allocator would hand their memory,
//! which is in no processor cache by then, to each short-lived one of a similar size.

mod miss;
mod trace;

use std::collections::VecDeque;
use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use smallvec::SmallVec;
use weft_engines::endpoint::Number;
use weft_engines::outcome::Outcome;
use weft_engines::residency::OnNode;
use weft_policy::{Considered, Costs, Decision, ScoringContext};
use weft_prompts::prompt::HandedOver;
use weft_types::{EndpointId, NodeId, TenantId};

use self::miss::diagnose;
use crate::prompt_summary::PromptSummary;
use crate::request_id::RequestId;
use crate::usage::Usage;

/// The last decisions.
#[derive(Debug, Default)]
pub(crate) struct Explain(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    /// Each record with its size when it was added: it may have grown since.
    records: VecDeque<(Entry, usize)>,
    bytes: usize,
}

/// A record, which its request updates until it ends.
pub(crate) type Entry = Arc<Mutex<Record>>;

/// One request, from its first decision to its end.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) request: RequestId,
    /// The client's own id for the request, which is passed on to the engine: `x-request-id`.
    pub(crate) clients_id: Option<String>,
    /// When the whole body had arrived.
    pub(crate) at: Instant,
    pub(crate) model: Arc<str>,
    pub(crate) tenant: Option<TenantId>,
    pub(crate) prompt: PromptSummary,
    /// How old the index was; `None`: there is none.
    pub(crate) index_age: Option<Duration>,
    pub(crate) handed_over: Option<HandedOver>,
    /// Numbers in the history of the model's endpoints that were not paused then. An endpoint that was out or restarted
    /// since has a new number.
    pub(crate) there: Arc<[Number]>,
    /// Those of `there` whose node was gone.
    pub(crate) without_node: Vec<Number>,
    pub(crate) attempts: SmallVec<Attempt, 1>,
    /// Time from `at` to the first byte of a streamed answer.
    pub(crate) ttft: Option<Duration>,
    pub(crate) usage: Option<Usage>,
    /// Tokens that were loaded from a node's tiers; 0 until the answer has ended.
    pub(crate) loaded_tokens: u32,
    /// Tokens of the answer; 0 until it has ended, or if their number is unknown.
    pub(crate) output_tokens: u32,
    /// HTTP status of the answer that was passed on.
    pub(crate) status: Option<StatusCode>,
    pub(crate) ended: Option<(Outcome, Duration)>,
    /// How long its session had paused before it; `None`: it goes on from no recorded prompt.
    pub(crate) paused: Option<Duration>,
    /// How its client has changed what it had sent before.
    pub(crate) broken: Option<weft_report::Break>,
    /// What its session waits for after it.
    pub(crate) waits: Option<Waiting>,
    /// Whether the engine has said which blocks it made of the prompt; `false` until the answer has ended.
    pub(crate) is_announced: bool,
}

/// A session that waits for a tool.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// The node that evicts its blocks later than others.
    pub(crate) node: NodeId,
    pub(crate) blocks: usize,
    pub(crate) since: Instant,
    /// Time within which it is expected to go on.
    pub(crate) within: Duration,
    /// Name of the tool.
    pub(crate) tool: String,
}

/// One endpoint that a request was sent to.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) picked: Considered,
    /// Number of the picked endpoint in the history.
    pub(crate) number: Number,
    /// The endpoints that were not picked, the cheapest first.
    pub(crate) others: Vec<Considered>,
    /// What else is known of each: of the picked one first, then of `others`.
    pub(crate) caches: SmallVec<Caches, 8>,
    /// Number of endpoints that were not picked and are not in `others`.
    pub(crate) left_out: usize,
    pub(crate) context: ScoringContext,
    /// Time from `at` to the decision.
    pub(crate) took: Duration,
    pub(crate) failed: Option<String>,
}

/// What is known of an endpoint's caches, beside its cost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Caches {
    /// What its node has of the prompt, by tier.
    pub(crate) on_node: OnNode,
    /// Its engine does not report its cache, and is assumed to have what it was sent of the prompt before.
    pub(crate) is_guess: bool,
}

impl Attempt {
    /// Most endpoints in `others`: enough to explain a decision in a fleet of thousands.
    const OTHERS_MAX: usize = 31;

    pub(crate) fn new(
        decision: Decision,
        number: Number,
        caches: impl Fn(&EndpointId) -> Caches,
        took: Duration,
    ) -> Self {
        let Decision { picked, considered: mut others, context, .. } = decision;
        let picked = others.swap_remove(picked);
        let by_cost = |a: &Considered, b: &Considered| a.terms.cost_seconds.total_cmp(&b.terms.cost_seconds);
        let left_out = others.len().saturating_sub(Self::OTHERS_MAX);
        if left_out > 0 {
            others.select_nth_unstable_by(Self::OTHERS_MAX, by_cost);
            others.truncate(Self::OTHERS_MAX);
            others.shrink_to_fit();
        }
        others.sort_by(by_cost);
        let caches = once(&picked).chain(&others).map(|one| caches(&one.endpoint)).collect();
        Self { picked, number, others, caches, left_out, context, took, failed: None }
    }

    /// The picked endpoint, and then the others.
    fn considered(&self) -> impl Iterator<Item = (&Considered, &Caches)> {
        once(&self.picked).chain(&self.others).zip(&self.caches)
    }

    fn as_json(&self) -> Value {
        let mut stood = self.considered().map(|(one, caches)| {
            let mut shown = json!(one);
            shown["on_node"] = json!(caches.on_node);
            for (name, seconds) in released_terms(&one.terms.costs) {
                shown["terms"][name] = json!(seconds);
            }
            shown
        });
        let picked = stood.next();
        let others = stood.collect::<Vec<_>>();
        let guessed = self.considered().filter(|(_, caches)| caches.is_guess);
        let mut guessed: Vec<_> = guessed.map(|(one, _)| &one.endpoint).collect();
        guessed.sort();
        json!({
            "picked": picked, "others": others, "left_out": self.left_out, "context": self.context,
            "beta": f64::from(self.picked.in_flight) + 1.0,
            "decision_seconds": self.took.as_secs_f64(), "failed": self.failed, "guessed": guessed,
        })
    }
}

/// The costs as commit f29358a9 groups and names them.
fn released_terms(costs: &Costs) -> [(&'static str, f64); 5] {
    [
        ("first_seconds", costs.ttft),
        ("answer_seconds", costs.decode),
        ("others_seconds", costs.stall + costs.queue),
        ("full_seconds", costs.eviction + costs.limit),
        ("shared_seconds", costs.shared.abs()),
    ]
}

impl Record {
    /// Tokens of the prompt that the engine was expected not to compute.
    pub(crate) fn expected_hit_tokens(&self) -> Option<u32> {
        Some(self.prompt.expected_hit_tokens(&self.attempts.last()?.picked.terms))
    }

    /// The endpoint that has the request, or had it last.
    pub(crate) fn endpoint(&self) -> Option<&EndpointId> {
        self.attempts.last().map(|attempt| &attempt.picked.endpoint)
    }

    /// Adds an attempt at another endpoint. Many endpoints may have failed, so the attempts between the first and the
    /// last keep only the endpoint that was picked.
    pub(crate) fn add_attempt(&mut self, attempt: Attempt) {
        if let [_, .., between] = &mut self.attempts[..] {
            between.left_out += std::mem::take(&mut between.others).len();
            between.caches.truncate(1);
        }
        self.attempts.push(attempt);
    }

    /// Records why an endpoint did not answer.
    pub(crate) fn failed(&mut self, endpoint: &EndpointId, reason: &str) {
        let Some(attempt) = self.attempts.last_mut() else { return };
        // In a pair, the other endpoint may have failed, not the one that was picked to answer.
        let is_picked = attempt.picked.endpoint == *endpoint;
        attempt.failed = Some(if is_picked { reason.to_owned() } else { format!("{endpoint}: {reason}") });
    }

    /// Upper estimate of the record's size, without `there` and `model`. It has room for a second attempt; further ones add little.
    fn bytes(&self) -> usize {
        let considered: usize = self.attempts.iter().map(|attempt| attempt.others.len() + 1).sum();
        size_of::<Self>()
            + size_of_val(self.prompt.fingerprints.chunks())
            + if self.prompt.counted { size_of_val(self.prompt.content.chunks()) } else { 0 }
            + size_of_val(&*self.without_node)
            + 2 * considered * (size_of::<Considered>() + size_of::<Caches>())
    }
}

impl Waiting {
    /// Time that is left of that.
    pub(crate) fn left(&self) -> Duration {
        self.within.saturating_sub(self.since.elapsed())
    }

    fn as_json(&self) -> Value {
        json!({
            "node": self.node, "blocks": self.blocks, "left_seconds": self.left().as_secs_f64(), "tool": self.tool,
        })
    }
}

impl Explain {
    /// Most records.
    const DECISIONS_MAX: usize = 4096;
    /// Most bytes of all records; one of a 100,000-token prompt in a fleet of 32 takes some 20 KiB.
    const BYTES_MAX: usize = 32 << 20;
    /// Fewest leading digits by which a request is found: `weft top` shows this many.
    const DIGITS_MIN: usize = 8;

    /// Adds a record, and drops the oldest ones if there are too many.
    pub(crate) fn keep(&self, mut record: Record) -> Entry {
        // The old records are freed only after the lock is released.
        let mut bytes = record.bytes();
        let mut old = SmallVec::<_, 1>::new();
        let mut ring = self.0.lock();
        // The model and its endpoints rarely change, and there may be thousands of these.
        let last = ring.records.back().and_then(|(last, _)| last.try_lock());
        bytes += share(&mut record.there, last.as_ref().map(|last| &last.there));
        bytes += share(&mut record.model, last.as_ref().map(|last| &last.model));
        drop(last);
        let entry = Arc::new(Mutex::new(record));
        ring.bytes += bytes;
        ring.records.push_back((Arc::clone(&entry), bytes));
        while ring.records.len() > Self::DECISIONS_MAX || ring.bytes > Self::BYTES_MAX {
            let Some(oldest) = ring.records.pop_front() else { break };
            ring.bytes -= oldest.1;
            old.push(oldest);
        }
        entry
    }

    /// The last `count` records, newest first.
    pub(crate) fn last(&self, count: usize) -> Vec<Entry> {
        self.0.lock().records.iter().rev().take(count).map(|(entry, _)| Arc::clone(entry)).collect()
    }

    /// Everything that is known of the request whose id begins with this text, or of the last one to which its client
    /// gave this id; `None`: there is no such record, or no longer.
    pub(crate) fn explain(&self, request: &str) -> Option<Value> {
        let records: Vec<Entry> = self.0.lock().records.iter().map(|(entry, _)| Arc::clone(entry)).collect();
        let begins = |at: &usize| records[*at].lock().request.starts_with(request);
        let is_named = |entry: &Entry| entry.lock().clients_id.as_deref() == Some(request);
        let found: Vec<usize> = match records.iter().rposition(is_named) {
            Some(last) => vec![last],
            None if request.len() < Self::DIGITS_MIN => return None,
            None => (0..records.len()).filter(begins).collect(),
        };
        let at = match &found[..] {
            [] => return None,
            [at] => *at,
            several => return Some(ambiguous(request, several.len())),
        };
        let misses = diagnose(&records[at], &records[..at]);
        let record = records[at].lock();
        let last = record.attempts.last()?;
        Some(json!({
            "request": record.request,
            "age_seconds": record.at.elapsed().as_secs_f64(),
            "model": *record.model,
            "tenant": record.tenant,
            "prompt": { "tokens": record.prompt.tokens, "counted": record.prompt.counted, "found_by": record.prompt.found_by },
            "index_age_seconds": record.index_age.map(|age| age.as_secs_f64()),
            "handed_over": record.handed_over,
            "attempts": record.attempts.iter().map(Attempt::as_json).collect::<Vec<_>>(),
            "predicted": { "ttft_seconds": last.picked.terms.ttft_seconds(), "hit_tokens": record.expected_hit_tokens() },
            "happened": {
                "ttft_seconds": record.ttft.map(|took| took.as_secs_f64()),
                "prompt_tokens": record.usage.map(|usage| usage.prompt_tokens),
                "hit_tokens": record.usage.and_then(|usage| usage.cached_tokens),
                "outcome": record.ended.map(|(outcome, _)| outcome.as_str()),
                "status": record.status.map(|status| status.as_u16()),
                "seconds": record.ended.map(|(_, took)| took.as_secs_f64()),
            },
            "session": {
                "paused_seconds": record.paused.map(|paused| paused.as_secs_f64()),
                "waits": record.waits.as_ref().map(Waiting::as_json),
            },
            "missed": misses.iter().map(|miss| miss.as_json()).collect::<Vec<_>>(),
        }))
    }
}

/// The answer if the ids of several requests begin with this text. `weft explain` shows what is in `missed`.
fn ambiguous(request: &str, count: usize) -> Value {
    let says = format!("{count} requests begin with {request}: pass more digits");
    json!({ "request": request, "error": says, "missed": [{ "reason": "ambiguous", "says": says }] })
}

/// Replaces a value with that of the last record, if they are equal. Returns the bytes that it takes of its own.
fn share<T: PartialEq + ?Sized>(own: &mut Arc<T>, last: Option<&Arc<T>>) -> usize {
    let Some(same) = last.filter(|last| **last == *own) else { return size_of_val(&**own) };
    *own = Arc::clone(same);
    0
}

#[cfg(test)]
pub(crate) mod tests {
    use weft_policy::{Overlap, Terms};

    use super::*;
    use crate::prompt_summary::tests::summary;

    pub(super) fn considered(endpoint: &str, overlap: Overlap, reused: u32) -> Considered {
        let terms =
            Terms { computed_tokens: 640 - reused, prefill_seconds: 0.1, cost_seconds: 0.1, ..Terms::default() };
        Considered {
            endpoint: endpoint.parse().unwrap(),
            in_flight: 0,
            avoided_seconds: 0.0,
            overlap,
            peer: Some("n9".parse().unwrap()),
            estimate: weft_policy::EngineEstimate::default(),
            terms,
        }
    }

    pub(crate) fn attempt(endpoint: &str, overlap: Overlap, reused: u32) -> Attempt {
        Attempt {
            picked: considered(endpoint, overlap, reused),
            number: if endpoint == "gone" { 2 } else { 1 },
            others: Vec::new(),
            caches: vec![Caches::default(); 2].into(),
            left_out: 0,
            context: ScoringContext::default(),
            took: Duration::ZERO,
            failed: None,
        }
    }

    pub(crate) fn record(request: &str) -> Record {
        Record {
            request: request.parse().unwrap(),
            clients_id: None,
            at: Instant::now(),
            model: "m".into(),
            tenant: None,
            prompt: summary(0),
            index_age: None,
            handed_over: None,
            there: Arc::default(),
            without_node: Vec::new(),
            attempts: SmallVec::new(),
            ttft: None,
            usage: None,
            loaded_tokens: 0,
            output_tokens: 0,
            status: None,
            ended: None,
            paused: None,
            broken: None,
            waits: None,
            is_announced: false,
        }
    }

    #[test]
    fn an_ambiguous_id_is_an_error_until_the_oldest_record_is_dropped() {
        let explain = Explain::default();
        explain.keep(record("ea312d1800000000"));
        explain.keep(record("ea312d1811111111"));
        let answer = explain.explain("ea312d18").unwrap();
        assert_eq!(answer["error"], "2 requests begin with ea312d18: pass more digits");
        for _ in 1..Explain::DECISIONS_MAX {
            _ = explain.keep(record("0000000000000000"));
        }
        assert_eq!(explain.explain("ea312d18"), None, "the first one is gone, and the other was not sent");
    }
}
