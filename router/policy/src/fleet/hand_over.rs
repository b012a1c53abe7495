//! Decides whether a prefill-only endpoint computes a prompt before another endpoint answers it.

use std::time::Instant;

use weft_types::EndpointId;

use super::Fleet;
use crate::estimate::engine::EngineState;
use crate::{Ask, Candidate, Considered, Decision, Ticket};

impl Fleet {
    /// Shorter prompts are computed by the endpoint that answers: they delay its other requests by a step or two only.
    pub const HANDED_OVER_MIN: u32 = 2048;
    /// Fixed cost of handing a prompt over: one more request, and the time until the stored blocks are found.
    const HAND_OVER_SECONDS: f64 = 0.1;

    /// Books a prompt at a prefill-only endpoint, if the blocks arrive from there sooner than the answering endpoint
    /// could compute them. For the answering endpoint, the prefill counts once more for each request in flight, since
    /// it delays all of them. Its queue is not counted, since the request has to wait there in any case. `kinds`:
    /// number of the model key under which each candidate stores and loads blocks; `None` if it does neither.
    ///
    /// Returns the decision, and the state of the endpoint that would otherwise compute the prompt.
    pub fn hand_over(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: &[Candidate<'_>],
        kinds: &[Option<usize>],
        near: Option<&EndpointId>,
        dice: u64,
    ) -> Option<(Decision, Considered)> {
        let usable = |prefills: bool| {
            candidates.iter().zip(kinds).filter(move |(one, _)| one.usable && one.prefills == prefills)
        };
        let mut answering = self.score(now, ask, usable(false).map(|(one, _)| one), near);
        let at = self.pick(&answering, near, dice)?;
        let (_, Some(kind)) = usable(false).nth(at)? else { return None };
        let answers = answering.considered.swap_remove(at);
        let tokens = answers.terms.computed_tokens;
        if tokens < Self::HANDED_OVER_MIN {
            return None;
        }
        let computing = usable(true).filter(|(_, other)| **other == Some(*kind)).map(|(one, _)| one);
        let scored = self.score(now, ask, computing, None);
        let picked = self.pick(&scored, None, dice)?;
        let is_near = scored.candidates[picked].node == answering.candidates[at].node;
        // Blocks are fetched while the prompt is still being computed.
        let fetch_seconds = if is_near { 0.0 } else { f64::from(tokens) / answers.estimate.peer_tokens_per_second };
        let computes = &scored.considered[picked];
        let [factor_here, factor_there] = self.corrections(&answers, computes);
        let there = (factor_there * computes.terms.ttft_seconds()).max(fetch_seconds) + Self::HAND_OVER_SECONDS;
        let prefill_seconds = answers.estimate.tpot_seconds + factor_here * answers.terms.compute_seconds;
        let here = (f64::from(answers.in_flight) + 1.0) * prefill_seconds;
        if there >= here {
            return None;
        }
        Some((self.book(now, ask, scored, picked), answers))
    }

    /// Factors for the predicted prefill times of the two endpoints. One whose speed is unknown counts as equal to the
    /// other. Only the endpoint that computes the prompts is measured, so a wrong assumption about the other would last.
    fn corrections(&self, answers: &Considered, computes: &Considered) -> [f64; 2] {
        let is_known = |one: &Considered| self.engines.get(&one.endpoint).is_some_and(EngineState::is_prefill_known);
        let ratio = answers.estimate.prefill_tokens_per_second / computes.estimate.prefill_tokens_per_second;
        match (is_known(answers), is_known(computes)) {
            (true, true) => [1.0, 1.0],
            (true, false) => [1.0, ratio.recip()],
            // The assumed speed of the answering endpoint is only ever lowered: its steps may be slower than any assumption.
            (false, _) => [ratio.max(1.0), 1.0],
        }
    }

    /// Reports that another endpoint computes the prompt of this request: nobody waits for its prefill at the answering
    /// endpoint, and nothing is learnt from it there.
    pub fn relieved(&mut self, now: Instant, ticket: Ticket) {
        if let Some((_, engine)) = self.booked(ticket) {
            engine.relieved(now, ticket);
        }
    }
}
