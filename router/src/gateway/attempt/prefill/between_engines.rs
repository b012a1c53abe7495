//! One engine computes a prompt, and sends its blocks to the one that answers, as vLLM's `NixlConnector` does.
//!
//! ```text
//!   the request, for one token ─► endpoint that prefills ─► where its blocks are ─► the request itself, with that
//! ```
//! This needs no nodes, no index and no tokenizer.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::{Buf, Bytes};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::task::spawn_blocking;
use weft_engines::endpoint::{Endpoint, PrefillRole, Reply};
use weft_engines::models::Served;
use weft_engines::pieces::Pieces;
use weft_engines::upstream::{Bodies, EngineRequest, EngineResponse};

use super::{Gateway, Prefill, Routing};
use crate::exchange::Exchange;
use crate::gateway::attempt::Picked;

/// APIs whose answers say where the blocks of a prompt are, and whose requests accept that.
const PATHS: [&str; 3] = ["/v1/chat/completions", "/v1/completions", "/v1/messages"];
/// Fewest tokens that are computed at another engine; the one that answers computes shorter prompts itself.
const TOKENS_MIN: u32 = 256;
/// Member of a body that says where the blocks of its prompt are.
const BLOCKS: &str = "kv_transfer_params";
/// Value of that member that makes an engine keep the blocks for another one.
const KEEP: &str = concat!(
    r#"{"do_remote_decode":true,"do_remote_prefill":false,"remote_engine_id":null,"#,
    r#""remote_block_ids":null,"remote_host":null,"remote_port":null}"#
);
/// Largest answer with one token and the numbers of a prompt's blocks, in bytes: those of a million tokens take 500 KB.
const ANSWER_BYTES_MAX: usize = 4 << 20;

impl Gateway {
    /// Books a prompt at an endpoint that computes it for the one that was picked to answer; `None`: the picked one
    /// computes it itself.
    pub(in crate::gateway::attempt) fn prefill_between_engines(
        &self,
        routing: &Routing,
        request: &EngineRequest,
        picked: &Picked<'_>,
    ) -> Option<Prefill> {
        let (served, answers) = (&routing.model.served, &picked.served.endpoint);
        let sends = |one: &Endpoint| one.prefill_role == PrefillRole::ForOthers && !one.is_registered;
        let computes = |served: &Served| sends(&served.endpoint);
        let is_long = picked.terms.computed_tokens >= TOKENS_MIN && PATHS.contains(&request.path.path());
        let answers_alone = answers.prefill_role.computes_for_others() || answers.is_registered;
        if !is_long || !self.limits.retry || answers_alone || !served.iter().any(computes) {
            return None;
        }
        self.book(routing, &[], computes)
    }

    /// Has the prompt computed at the endpoint that was booked. Returns the request for the endpoint that answers: the
    /// client's request, with the location of the blocks.
    pub(in crate::gateway::attempt) async fn transfer(
        &self,
        prefill: Prefill,
        routing: &Routing,
        request: &EngineRequest,
        exchange: &mut Exchange,
    ) -> Option<Box<EngineRequest>> {
        let computes = &prefill.computes;
        // The body is copied once to be parsed, and once more to be written.
        exchange.reserve_body(2 * request.body.salted.bytes()).ok()?;
        let body = request.body.of(computes.takes_salt).clone();
        // Parsing a large body would block the async runtime.
        let copying = spawn_blocking(move || for_one_token(&body.read().copy_to_bytes(body.bytes())));
        let short = Pieces::from(copying.await.ok()??);
        if let Some(answering) = &exchange.booking {
            self.fleet.lock().relieved(Instant::now(), answering.ticket);
        }
        let short = Bodies { salted: short.clone(), plain: short, salt: request.body.salt.clone() };
        let short = EngineRequest { body: short, ..request.clone() };
        let computing = async {
            let asked = self.upstream.ask(&computes.endpoint, computes.takes_salt, &short).await;
            let arrived = asked.map_err(|no_answer| no_answer.to_string())?;
            let status = arrived.head.status;
            if Reply::of(status) == Reply::Full {
                computes.endpoint.blame_for_refusal(Instant::now());
            }
            match blocks(arrived).await {
                // If this endpoint refuses the request, so will the one that answers, which tells the client why.
                None if !status.is_client_error() && Reply::of(status) != Reply::Full => {
                    Err(format!("it answered {status} without `{BLOCKS}`: expected vLLM with a `NixlConnector`"))
                }
                found => Ok(found),
            }
        };
        let found = prefill.in_time(computing).await.unwrap_or_else(|reason| {
            self.endpoint_erred(&computes.endpoint, routing, &reason);
            None
        });
        self.metrics.handed_over(found.is_some());
        let found = found?;
        exchange.handed_over(self.sends(prefill, routing));
        Some(Box::new(request.with(&format!("\"{BLOCKS}\":{found}"))))
    }
}

/// The same request for a single token, which makes the engine keep the blocks; `None`: the answer could not use them.
///
/// The values of members are copied as they are: a tool whose keys are in another order would be another prompt.
fn for_one_token(body: &[u8]) -> Option<Bytes> {
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).ok()?;
    let member = |name: &str| members.get(name).map_or("null", |value| value.get());
    // An engine hands over its blocks only once, and only those of one prompt.
    let is_list = |prompt: &str| prompt.trim_start().starts_with(['[', '"']);
    let several_prompts = member("prompt").strip_prefix('[').is_some_and(is_list);
    // vLLM accepts no blocks from elsewhere for beam search, nor if it has to score the prompt's own tokens.
    let takes_none = |name| !matches!(member(name), "null" | "false");
    let takes_none = ["use_beam_search", "echo", "prompt_logprobs"].into_iter().any(takes_none);
    if several_prompts || takes_none || !matches!(member("n"), "1" | "null") || members.contains_key(BLOCKS) {
        return None;
    }
    for other in ["max_completion_tokens", "min_tokens", "stream_options"] {
        members.remove(other);
    }
    for (name, value) in [(BLOCKS, KEEP), ("max_tokens", "1"), ("stream", "false")] {
        members.insert(name.to_owned(), serde_json::from_str(value).ok()?);
    }
    serde_json::to_vec(&members).ok().map(Bytes::from)
}

/// Reads from an engine's answer where the blocks of the prompt are.
async fn blocks(arrived: EngineResponse) -> Option<String> {
    let rest = Limited::new(arrived.rest, ANSWER_BYTES_MAX).collect().await.ok()?.to_bytes();
    let first = arrived.first.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
    let answer: Value = serde_json::from_slice(&[&first[..], &rest[..]].concat()).ok()?;
    let blocks = &answer[BLOCKS];
    (blocks["do_remote_prefill"] == true).then(|| blocks.to_string())
}
