//! Prompts that one endpoint computes for another, so that long prompts do not delay the answers of the other.
//!
//! The blocks reach the answering endpoint through weft's nodes, or the engines send them to each other. If that fails,
//! the request goes on as usual, and the answering endpoint computes what is missing. Without `limits.retry`, no
//! endpoint computes for another: a prompt that crashes one engine must not reach a second. None of this applies to
//! SGLangs that work only in pairs: see `at_once.rs`.

mod at_once;
mod between_engines;
mod through_nodes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;
use weft_engines::endpoint::Endpoint;
use weft_engines::models::Served;
use weft_engines::upstream::NoAnswer;
use weft_policy::{Decision, Terms};
use weft_prompts::prompt::HandedOver;
use weft_types::EndpointId;

use super::{Gateway, Routing};
use crate::exchange::Booking;

/// A prompt that is booked at the endpoint that computes it, until this is dropped.
pub(super) struct Prefill {
    computes: Served,
    terms: Terms,
    hit_tokens: u32,
    begun: Instant,
    booking: Booking,
}

impl Gateway {
    /// Books a prompt at the best endpoint that `may` compute it and was not `tried` before.
    fn book(&self, routing: &Routing, tried: &[EndpointId], may: impl Fn(&Served) -> bool) -> Option<Prefill> {
        let except = |one: &Endpoint| tried.contains(&one.id);
        let candidates = self.candidates(routing, except).0.into_iter().zip(&routing.model.served);
        let computing: Vec<_> = candidates.filter(|(_, served)| may(served)).map(|(one, _)| one).collect();
        let decision = self.fleet.lock().decide(Instant::now(), &routing.ask(true), &computing, rand::random())?;
        Prefill::begin(self, routing, &decision)
    }

    /// Records that the computing endpoint is done and sends its blocks to the answering one.
    fn sends(&self, prefill: Prefill, routing: &Routing) -> HandedOver {
        let Prefill { computes, terms, .. } = &prefill;
        self.history.sent(routing.space(), &routing.prompt.outline.fingerprints, computes.endpoint.number());
        HandedOver { terms: Some(*terms), ..prefill.done(terms.computed_tokens, prefill.hit_tokens) }
    }
}

impl Prefill {
    /// Timeout for computing a prompt: this many times the predicted time, plus `LATE_SECONDS`. An engine may be slower
    /// than estimated.
    const LATE: f64 = 4.0;
    const LATE_SECONDS: f64 = 2.0;

    fn begin(gateway: &Gateway, routing: &Routing, decision: &Decision) -> Option<Self> {
        let booking = Booking { fleet: Arc::clone(&gateway.fleet), ticket: decision.ticket };
        let computes = routing.model.served_by(decision.endpoint())?.clone();
        let terms = *decision.terms();
        let hit_tokens = routing.prompt.tokens.saturating_sub(terms.computed_tokens);
        Some(Self { computes, terms, hit_tokens, begun: Instant::now(), booking })
    }

    /// Waits for the prompt to be computed, until the timeout.
    async fn in_time<T>(&self, computing: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let within = Duration::from_secs_f64(Self::LATE * self.terms.ttft_seconds() + Self::LATE_SECONDS);
        timeout(within, computing).await.unwrap_or_else(|_| Err(NoAnswer::Late { within }.to_string()))
    }

    /// Records that the computing endpoint is done, and that `tokens` of the prompt are available to the answering one.
    /// Whether the first `unsure` tokens were computed or cached is not known.
    fn done(&self, tokens: u32, unsure: u32) -> HandedOver {
        self.computes.endpoint.record_answer();
        self.computes.endpoint.record_success(Instant::now());
        self.booking.fleet.lock().first_token_unsure(Instant::now(), self.booking.ticket, unsure);
        let endpoint = self.computes.endpoint.id.clone();
        let seconds = self.begun.elapsed().as_secs_f64();
        HandedOver { endpoint, tokens, seconds, hit_tokens: self.hit_tokens, terms: None }
    }
}
