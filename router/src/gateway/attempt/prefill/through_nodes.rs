//! One endpoint computes a prompt, and weft's nodes carry the blocks to others, before the endpoint that answers is
//! picked.
//!
//! ```text
//!   token ids ─► endpoint that prefills ─► its node ─► index ─► node of an endpoint that answers ─► the request itself
//! ```

use std::mem::take;
use std::ops::Range;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use http::{HeaderMap, Method};
use tokio::time::sleep;
use weft_engines::endpoint::{Reply, TURN_HEADER};
use weft_engines::models::Served;
use weft_engines::upstream::{Bodies, EngineRequest};
use weft_policy::{Considered, Decision};

use super::{Gateway, Prefill, Routing};

/// Interval at which the index is searched for newly stored blocks.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for the last blocks, which are stored after the computing endpoint has answered.
const STORED_WITHIN: Duration = Duration::from_millis(500);
/// An index that was not updated for this long, four heartbeats, would not show the new blocks.
const INDEX_AGE_MAX: Duration = Duration::from_secs(1);

impl Gateway {
    /// Has another endpoint compute the prompt, if that is worth it.
    pub(in crate::gateway::attempt) async fn prefill_through_nodes(
        &self,
        routing: &mut Routing,
        headers: &HeaderMap,
    ) -> Option<()> {
        let body = take(&mut routing.prompt.prefill);
        let (decision, stood) = self.book_if_worth_it(routing)?;
        let prefill = Prefill::begin(self, routing, &decision)?;
        let _room = self.bodies.try_acquire_many(u32::try_from(body.len()).ok()?).ok()?;
        let computes = &prefill.computes;
        let answers = routing.model.served_by(&stood.endpoint)?.clone();
        let picked = &decision.considered[decision.picked];
        self.send_hint(routing.prompt.hint(&routing.model, computes, picked, &routing.caller));

        let method = Method::POST;
        let path = PathAndQuery::from_static("/v1/completions");
        let body = Bodies { salted: body.into(), ..Bodies::default() };
        let mut headers = headers.clone();
        if let Some(turn) = self.turn(routing, &prefill.terms) {
            headers.insert(TURN_HEADER, turn);
        }
        let request = EngineRequest { method, path, headers, body };
        let computing = async {
            let asked = async {
                self.upstream
                    .ask(&computes.endpoint, computes.takes_salt, &request)
                    .await
                    .map_err(|error| error.to_string())
            };
            let answer = prefill.in_time(asked).await?;
            match answer.head.status {
                status if status.is_success() => sleep(STORED_WITHIN).await,
                status if Reply::of(status) == Reply::Full => computes.endpoint.blame_for_refusal(Instant::now()),
                // If this endpoint refuses the request, so will the one that answers, which tells the client why.
                status if status.is_client_error() => {}
                status => return Err(format!("it answered {status}")),
            }
            Ok(())
        };
        // Blocks that the answering endpoint lacks and can load. It computes the last token in any case.
        let tokens = routing.prompt.tokens;
        let size = routing.model.keys[computes.key?].block_tokens.get();
        let first = (tokens - stood.terms.computed_tokens) / size;
        let mut missing = first..(tokens - 1) / size;
        let computed = tokio::select! {
            // After a stall, both may be due: look for the blocks before giving up.
            biased;
            () = self.fetch_as_stored(routing, computes, &answers, size, &mut missing) => Ok(()),
            computed = computing => computed,
        };

        if missing.start > first {
            routing.prompt.handed_over = Some(prefill.done((missing.start - first) * size, 0));
        } else if let Err(reason) = computed {
            self.endpoint_erred(&computes.endpoint, routing, &reason);
        }
        self.metrics.handed_over(missing.is_empty());
        // This time does not count as the router's own time to decide.
        routing.let_through += prefill.begun.elapsed();
        Some(())
    }

    /// Books the prompt at the endpoint that is to compute it, if that is worth it. Also returns the endpoint that
    /// would otherwise have computed and answered it.
    fn book_if_worth_it(&self, routing: &Routing) -> Option<(Decision, Considered)> {
        self.prompts.index_age().filter(|age| self.limits.retry && *age < INDEX_AGE_MAX)?;
        let served = &routing.model.served;
        let kinds: Vec<_> = served.iter().map(|served| served.key.filter(|_| served.node.is_some())).collect();
        let (candidates, _) = self.candidates(routing, |_| false);
        let now = Instant::now();
        let near = self.near(routing);
        let dice = rand::random();
        self.fleet.lock().hand_over(now, &routing.ask(true), &candidates, &kinds, near, dice)
    }

    /// Has the answering endpoint's node fetch the `missing` blocks, as the computing endpoint's node stores them.
    async fn fetch_as_stored(
        &self,
        routing: &mut Routing,
        computes: &Served,
        answers: &Served,
        block_tokens: u32,
        missing: &mut Range<u32>,
    ) {
        while missing.start < missing.end {
            sleep(LOOK_EVERY).await;
            self.prompts.look_again(&mut routing.prompt);
            let stored = routing.prompt.on_node(computes) / block_tokens;
            if stored > missing.start {
                if computes.node != answers.node {
                    let blocks = missing.start as usize..stored as usize;
                    let peers = computes.node.iter().cloned().collect();
                    self.send_hint(routing.prompt.hint_of(answers, blocks, peers, &routing.caller));
                }
                missing.start = stored;
            }
        }
    }
}
