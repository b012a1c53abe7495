//! Picks the best endpoint for a request, by how much of its prompt each has cached, and records the decision.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tracing::debug;
use weft_engines::endpoint::{Eligibility, Endpoint, Number, PrefillRole};
use weft_engines::models::Served;
use weft_policy::{Ask, Candidate, Considered, Decision, Terms};
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::history;
use weft_prompts::prefetch_hints::Hint;
use weft_prompts::tag::Tagged;
use weft_types::EndpointId;

use super::{Gateway, Routing};
use crate::accounting::{Account, Accounting};
use crate::exchange::{Booking, Exchange};
use crate::explain::{Attempt, Caches, Record};
use crate::prompt_summary::PromptSummary;
use crate::sent_request::{SentRequest, SentTo};

/// The endpoint that was picked for a request.
pub(crate) struct Picked<'r> {
    pub(crate) served: &'r Served,
    /// The endpoint's number in the history.
    number: Number,
    pub(crate) terms: Terms,
    /// The tag that the request has to get; `None`: the engine would not announce it.
    pub(crate) tagged: Option<Tagged>,
    /// Whether it was picked although it is not in the best class, or has just refused another request.
    pub(super) was_avoided: bool,
    /// Leading chunks of the prompt that the endpoint was sent before; `None`: the history is not used for it, or has
    /// yet to record this request.
    sent_before: Option<usize>,
    /// `None` once they are recorded.
    reasons: Option<Reasons<'r>>,
}

/// Why an endpoint was picked.
struct Reasons<'r> {
    decision: Decision,
    guessed: Guessed<'r>,
    at: Instant,
}

/// What the history says.
#[derive(Default)]
pub(super) struct Guessed<'r> {
    /// Endpoints that are only assumed to have part of the prompt, since it was sent to them before. In order.
    endpoints: SmallVec<&'r EndpointId, 4>,
    /// The longest beginning that one was sent; `None`: the history was not needed.
    longest: Option<u32>,
}

impl Gateway {
    /// Picks the best endpoint `except` these, and books the request there. The caller then has to call
    /// [`Gateway::keep_reasons`].
    pub(crate) fn decide<'r>(
        &self,
        routing: &'r Routing,
        except: impl Fn(&Endpoint) -> bool,
        exchange: &mut Exchange,
    ) -> Option<Picked<'r>> {
        let Routing { id, model, prompt, streamed, .. } = routing;
        let (mut candidates, guessed) = self.candidates(routing, except);
        keep_those_that_answer(&mut candidates, &model.served);
        let now = Instant::now();
        let near = self.near(routing);
        let dice = rand::random();
        let decision = self.fleet.lock().decide_near(now, &routing.ask(*streamed), &candidates, near, dice)?;
        exchange.peers = Some(Arc::clone(model));
        exchange.booking = Some(Booking { fleet: Arc::clone(&self.fleet), ticket: decision.ticket });
        if let Some(trace) = exchange.trace.as_ref().filter(|_| exchange.sent.is_none()) {
            trace.decided(now - routing.body_read_at);
        }
        let served = model.served_by(decision.endpoint())?;
        debug!(
            request = id.as_str(), model = %model.name, tokens = prompt.tokens, endpoint = %decision.endpoint(),
            context = ?decision.context, considered = ?decision.considered, "routed"
        );
        self.prompts.sent(prompt, served);
        self.send_hint(prompt.hint(model, served, &decision.considered[decision.picked], &routing.caller));
        let overlap = decision.considered[decision.picked].overlap;
        if let Some(hints) = self.hints.as_ref().filter(|_| overlap.copied_tokens() > 0) {
            hints.ask_fetch_speed(served, now);
        }
        let number = served.endpoint.number();
        served.endpoint.limits.sent(*streamed, decision.considered[decision.picked].in_flight);
        let terms = *decision.terms();
        let was_avoided = served.endpoint.picked(now) != Eligibility::Good || served.endpoint.has_just_refused(now);
        let reasons = Some(Reasons { decision, guessed, at: now });
        Some(Picked { served, number, terms, tagged: routing.tagged(served), was_avoided, sent_before: None, reasons })
    }

    /// Records where a request goes, and why, unless that is done. This can wait until the request was sent, so as not
    /// to delay it.
    pub(crate) fn keep_reasons(&self, routing: &Routing, picked: &mut Picked<'_>, exchange: &mut Exchange) {
        let Some(Reasons { decision, guessed, at }) = picked.reasons.take() else { return };
        picked.sent_before = self.write_down(routing, picked.served, picked.number);
        let sessions = self.prompts.sessions.as_ref();
        let tag = picked.tagged.map(|tagged| tagged.tag);
        let to = SentTo {
            number: picked.number,
            overlap: decision.considered[decision.picked].overlap,
            terms: picked.terms,
            sent_before: picked.sent_before.map(|chunks| routing.prompt.tokens_sent(Fingerprints::tokens_of(chunks))),
            last_block: routing.prompt.last_block(picked.served),
            took: at - routing.body_read_at,
            tracked: self.prompts.track(&routing.prompt, &routing.model, picked.served, &routing.caller, tag),
            tag,
            has_failed: false,
        };
        let caches = |endpoint: &EndpointId| Caches {
            on_node: routing.prompt.by_tier(&routing.model, endpoint),
            is_guess: guessed.endpoints.binary_search(&endpoint).is_ok(),
        };
        let attempt = Attempt::new(decision, picked.number, caches, to.took);
        if let Some(sent) = &mut exchange.sent {
            self.metrics.overall.retries.inc();
            if let Some((account, _)) = &mut sent.account {
                routing.note_attempt(&self.accounting, account, picked.served, &attempt);
            }
            sent.sent_again(to, attempt);
        } else {
            self.metrics.overall.decision.observe((at - routing.let_through).as_secs_f64());
            let paused = sessions.and_then(|known| known.go_on(routing.space(), routing.content()));
            let mut account = self.open_account(routing, guessed.longest);
            if let Some(account) = &mut account {
                routing.note_attempt(&self.accounting, account, picked.served, &attempt);
            }
            let broken = account.as_ref().and_then(Account::broken);
            let record = Record { paused, broken, ..routing.record(attempt, self.prompts.index_age()) };
            let sent = exchange.sent.insert(Box::new(SentRequest::new(to, record, &self.explain)));
            sent.account = account.map(|account| (account, Arc::clone(&self.accounting)));
        }
    }

    /// `sent`: as in [`Guessed::longest`].
    fn open_account(&self, routing: &Routing, sent: Option<u32>) -> Option<Account> {
        let Routing { model, caller, prompt, sender, .. } = routing;
        let (application, origin) = sender.as_ref()?;
        // The history is not told of all prompts that are found by their tokens.
        let is_indexed = prompt.counted && !model.keys.is_empty();
        let seen = sent.max(is_indexed.then(|| self.history.seen(routing.space(), routing.content()))).unwrap_or(0);
        let lineage = self.accounting.turns.add(&prompt.outline, origin, seen);
        Some(Account::new(model, caller.tenant.clone(), *application, prompt, lineage, prompt.tokens_sent(seen)))
    }

    /// The model's endpoints, with how much of the prompt each has cached. If the index cannot tell, this is estimated
    /// from what the endpoint was sent before; also returns the names of the endpoints with such an estimate.
    pub(super) fn candidates<'r>(
        &self,
        routing: &'r Routing,
        except: impl Fn(&Endpoint) -> bool,
    ) -> (Vec<Candidate<'r>>, Guessed<'r>) {
        let Routing { model, prompt, .. } = routing;
        let mut held: SmallVec<_, 8> = model.served.iter().map(|served| prompt.on_device(served)).collect();
        let mut guessed = Guessed::default();
        if held.contains(&None) {
            let sent = self.history.leading_tokens(routing.space(), routing.content());
            let sent_system = routing.system().map(|system| self.history.leading_tokens(routing.space(), system));
            for (held, served) in held.iter_mut().zip(&model.served) {
                if held.is_none() {
                    let number = served.endpoint.number();
                    let sent = sent(number);
                    let sent_system = sent_system.as_ref().map_or(0, |sent| sent(number));
                    *held = Some(prompt.guess_on_device(served, sent, sent_system));
                    guessed.longest = guessed.longest.max(Some(sent));
                    guessed.endpoints.extend((sent.max(sent_system) > 0).then_some(&served.endpoint.id));
                }
            }
        }
        (prompt.candidates(model, except, &held), guessed)
    }

    /// The endpoint that the last request of this session went to, if it serves the model.
    pub(super) fn near<'r>(&self, routing: &'r Routing) -> Option<&'r EndpointId> {
        let stayed = self.history.session_endpoint(routing.session?)?;
        let served = routing.model.served.iter().find(|served| served.endpoint.number() == stayed);
        served.map(|served| &served.endpoint.id)
    }

    /// Records in the history where the request goes, for its session and for prompts with the same beginning. Returns
    /// [`Picked::sent_before`].
    fn write_down(&self, routing: &Routing, served: &Served, number: Number) -> Option<usize> {
        let Routing { prompt, session, .. } = routing;
        let is_guessed = prompt.on_device(served).is_none();
        // If the index lists the previous prompt on this device, the engine reports its cache, even if it has nothing
        // of this prompt.
        if let Some(last) = prompt.last_block(served).filter(|_| is_guessed)
            && let Some(before) = served.endpoint.sent(last)
            && self.prompts.is_on_device(&served.endpoint.id, before) == Some(true)
        {
            served.endpoint.note_reported();
        }
        // A decoding SGLang has no prefix cache, unless it is configured to.
        let counts = is_guessed && served.endpoint.prefill_role != PrefillRole::Decodes;
        let sent_before = counts.then(|| self.history.sent(routing.space(), routing.content(), number));
        if let Some(system) = routing.system().filter(|_| counts) {
            self.history.sent(routing.space(), system, number);
        }
        if let Some(session) = session {
            self.history.set_session_endpoint(*session, number);
        }
        sent_before
    }

    /// Corrects the history after an endpoint did not accept a prompt: it has only what it was sent before.
    pub(super) fn not_taken(&self, routing: &Routing, picked: &Picked<'_>) {
        if let Some(before) = picked.sent_before {
            self.history.refused(routing.space(), routing.content(), picked.number, before);
        }
    }

    /// Sends a node a hint about the blocks that its engine will request.
    pub(super) fn send_hint(&self, hint: Option<Hint>) {
        if let (Some(hints), Some(hint)) = (&self.hints, hint) {
            hints.send(hint);
        }
    }
}

/// Of engines that work in pairs, leaves only those that decode, and these only if another can compute the prompt.
fn keep_those_that_answer(candidates: &mut [Candidate<'_>], served: &[Served]) {
    let computes = |served: &Served| served.endpoint.prefill_role.bootstrap_port().is_some();
    let decodes = |served: &Served| served.endpoint.prefill_role == PrefillRole::Decodes;
    let has_other = candidates.iter().zip(served).any(|(one, served)| one.usable && computes(served));
    for (one, served) in candidates.iter_mut().zip(served) {
        one.usable &= !computes(served) && (has_other || !decodes(served));
    }
}

impl Routing {
    /// The history's key for this model and caller.
    pub(super) fn space(&self) -> u64 {
        history::space(&self.model.name, &self.caller)
    }

    /// The fingerprints by which the history knows the prompt.
    fn content(&self) -> &Fingerprints {
        &self.prompt.outline.fingerprints
    }

    /// The same for its system prompt alone, if it has tools.
    fn system(&self) -> Option<&Fingerprints> {
        Some(&self.prompt.outline.system.as_ref()?.fingerprints)
    }

    /// The tag for an endpoint whose connector may announce the prompt's blocks.
    fn tagged(&self, served: &Served) -> Option<Tagged> {
        let key = &self.model.keys[served.key?];
        let announces = served.node.is_some() && !key.is_of_offloading_tier();
        self.tagging.filter(|_| announces && served.endpoint.prefill_role != PrefillRole::Decodes)?.for_key(key)
    }

    /// The request as the policy needs it. `streamed`: the router will see its first token.
    pub(super) fn ask(&self, streamed: bool) -> Ask {
        let beginning = self.prompt.fingerprints.beginning(self.space());
        Ask { tokens: self.prompt.tokens, beginning, streamed, adapter: self.model.adapter() }
    }

    fn note_attempt(&self, accounting: &Accounting, account: &mut Account, served: &Served, attempt: &Attempt) {
        let Attempt { picked, others, caches, context, .. } = attempt;
        let on_node = caches[0].on_node;
        account.in_memory = on_node.host_tokens;
        let loadable = Some(on_node.disk_tokens.max(picked.overlap.peer_tokens)).filter(|it| *it > on_node.host_tokens);
        let space = self.space();
        let chunks = self.content().chunks();
        let tokens = |chunks| self.prompt.tokens_sent(Fingerprints::tokens_of(chunks));
        let mut devices = accounting.devices.lock();
        let on_device = |(other, caches): (&Considered, &Caches)| {
            let sent = other.overlap.device_tokens;
            let left = caches.is_guess.then(|| devices.left(&other.endpoint, space, chunks)).flatten();
            left.filter(|left| tokens(left.end) < sent).map_or(sent, |left| tokens(left.start))
        };
        // What engines with nodes have computed is in the index, unless its request is still in flight.
        let only_there = |other: (&Considered, &Caches)| match other.1.is_guess && served.node.is_some() {
            true => other.0.overlap.device_tokens.min(context.prefix_tokens),
            false => on_device(other),
        };
        let others = others.iter().zip(&caches[1..]);
        let cost = |one: &Considered| one.terms.cost_without_nodes_seconds;
        let cheaper = others.clone().filter(|(other, _)| cost(other) < cost(picked));
        let without_nodes = cheaper.min_by(|a, b| cost(a.0).total_cmp(&cost(b.0))).map_or(0, on_device);
        account.sent_to(served, &self.prompt, loadable.unwrap_or(0), without_nodes, others.map(only_there));
        match picked.estimate.kv_capacity_tokens {
            Some(_) if served.endpoint.is_reported() => devices.remove(&picked.endpoint),
            Some(capacity) => {
                devices.add(&picked.endpoint, capacity as u64, space, chunks);
                account.on_device = Some((picked.endpoint.clone(), chunks.len()));
            }
            None => {}
        }
        account.tokens_per_s = picked.estimate.prefill_tokens_per_second as u32;
    }

    fn prompt_summary(&self) -> PromptSummary {
        let largest = self.model.keys.iter().map(|key| key.block_tokens).max();
        PromptSummary {
            space: self.space(),
            tokens: self.prompt.tokens,
            counted: self.prompt.counted,
            found_by: self.prompt.found_by,
            too_large: self.prompt.too_large,
            is_misread: self.prompt.is_misread,
            tokens_without_tail: self.prompt.tokens_without_tail(),
            block_size: largest.unwrap_or(PromptSummary::BLOCK_UNKNOWN),
            fingerprints: self.prompt.fingerprints.clone(),
            content: self.content().clone(),
            scale: self.prompt.scale(),
        }
    }

    /// Creates the record of the request for `weft explain`, with its first attempt.
    fn record(&self, attempt: Attempt, index_age: Option<Duration>) -> Record {
        let mut without_node = Vec::new();
        let now = Instant::now();
        let was_eligible = |one: &Endpoint| one.number() == attempt.number || one.eligibility(now) == Eligibility::Good;
        let there = self.model.served.iter().filter(|served| was_eligible(&served.endpoint)).map(|served| {
            let number = served.endpoint.number();
            without_node.extend(served.has_lost_node().then_some(number));
            number
        });
        let there = there.collect::<SmallVec<_, 8>>().as_slice().into();
        Record {
            request: self.id,
            clients_id: self.clients_id.clone(),
            at: self.body_read_at,
            model: self.model.name.as_str().into(),
            tenant: self.caller.tenant.clone(),
            prompt: self.prompt_summary(),
            index_age,
            handed_over: self.prompt.handed_over.clone(),
            there,
            without_node,
            attempts: [attempt].into(),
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
}
