//! A request in flight, with everything that ends with it: its permits, the memory for its body, and its trace.

use std::mem::{replace, take};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use weft_engines::endpoint::{Endpoint, PrefillRole};
use weft_engines::model_counts::ModelCounts;
use weft_engines::models::Model;
use weft_engines::outcome::Outcome;
use weft_engines::residency::LISTED_AFTER;
use weft_policy::{Fleet, Terms, Ticket};
use weft_prompts::prompt::HandedOver;
use weft_prompts::prompt::Prompts;
use weft_prompts::tracker::Tracked;
use weft_types::EndpointId;

use crate::admission::{Admitted, Passing};
use crate::metrics::Metrics;
use crate::refusal::Refusal;
use crate::response_lengths::ResponseLengths;
use crate::sent_request::SentRequest;
use crate::traces::Trace;
use crate::usage::{Meter, Usage};

/// A request, from its first byte to the last one of its answer. Dropping it releases everything that it holds, and
/// counts how it ended.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) outcome: Outcome,
    metrics: Arc<Metrics>,
    prompts: Arc<Prompts>,
    /// Counters of its model, once that is known.
    model: Arc<ModelCounts>,
    /// The client asked for several answers, so that the speed of a single one is not known.
    pub(crate) several: bool,
    /// Its answer is a stream whose first token has yet to come.
    pub(crate) awaits_token: bool,
    /// Pieces of its answer since the first token.
    pieces: u32,
    /// Output tokens that the fleet was last told of.
    reported_tokens: u32,
    /// The router has asked the engine for the usage of a stream, and the client has not.
    pub(crate) hides_usage: bool,
    /// Where the length of its response is noted, if an engine may store that.
    pub(crate) lengths: Option<Arc<ResponseLengths>>,
    /// Counts it at the endpoint that it was sent to.
    pub(crate) booking: Option<Booking>,
    /// The model beside whose engines that endpoint is judged.
    pub(crate) peers: Option<Arc<Model>>,
    /// The endpoint whose answer is awaited, or both endpoints of a pair; empty once an answer begins.
    waits: [Option<Wait>; 2],
    /// What is known of it since it was sent to an endpoint. Boxed, since an idle connection has room for an exchange,
    /// too.
    pub(crate) sent: Option<Box<SentRequest>>,
    pub(crate) trace: Option<Box<Trace>>,
    /// Memory for the bodies of all requests, in bytes.
    bodies: Arc<Semaphore>,
    /// The part of that memory that its own body takes.
    body: Option<OwnedSemaphorePermit>,
    /// Its permit among all requests in flight.
    place: OwnedSemaphorePermit,
    /// Its permit among the requests of its tenant, until the last of its answer is sent.
    admitted: Option<Admitted>,
    /// Its permit to be at an engine, once admission control has let it through.
    pub(crate) passing: Option<Passing>,
}

/// An endpoint whose answer is awaited.
#[derive(Debug)]
struct Wait {
    model: Arc<Model>,
    endpoint: Arc<Endpoint>,
    since: Instant,
    /// Predicted time until the answer begins.
    expected: Duration,
}

/// A request that the fleet counts at an endpoint, until this is dropped.
#[derive(Debug)]
pub(crate) struct Booking {
    pub(crate) fleet: Arc<Mutex<Fleet>>,
    pub(crate) ticket: Ticket,
}

impl Exchange {
    /// Begins a request, which counts as cancelled until another outcome is set.
    pub(crate) fn begin(
        metrics: &Arc<Metrics>,
        prompts: &Arc<Prompts>,
        bodies: &Arc<Semaphore>,
        place: OwnedSemaphorePermit,
        admitted: Option<Admitted>,
    ) -> Self {
        let model = Arc::clone(&metrics.by_model.none);
        model.in_flight.inc();
        Self {
            outcome: Outcome::Cancelled,
            metrics: Arc::clone(metrics),
            prompts: Arc::clone(prompts),
            model,
            several: false,
            awaits_token: false,
            pieces: 0,
            reported_tokens: 0,
            hides_usage: false,
            lengths: None,
            booking: None,
            peers: None,
            waits: [None, None],
            sent: None,
            trace: None,
            bodies: Arc::clone(bodies),
            body: None,
            place,
            admitted,
            passing: None,
        }
    }

    /// Whether the router is stopping, and no longer waits for this request.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.place.semaphore().is_closed()
    }

    /// Reserves memory for so many more bytes of its body, until [`Exchange::release_body`].
    pub(crate) fn reserve_body(&mut self, bytes: usize) -> Result<(), Refusal> {
        let room =
            u32::try_from(bytes).ok().and_then(|bytes| Arc::clone(&self.bodies).try_acquire_many_owned(bytes).ok());
        let room = room.ok_or(Refusal::BodiesFull)?;
        match &mut self.body {
            Some(body) => body.merge(room),
            None => self.body = Some(room),
        }
        Ok(())
    }

    /// Memory that is reserved for its body, in bytes.
    pub(crate) fn body_bytes(&self) -> u32 {
        self.body.as_ref().map_or(0, |body| u32::try_from(body.num_permits()).unwrap_or(u32::MAX))
    }

    /// Releases the memory of its body, which is no longer needed.
    pub(crate) fn release_body(&mut self) {
        self.body = None;
    }

    /// Counts it as a request for this model from now on.
    pub(crate) fn set_model(&mut self, model: Arc<ModelCounts>) {
        model.in_flight.inc();
        replace(&mut self.model, model).in_flight.dec();
    }

    /// Begins the trace's span for the endpoint that it is sent to, and passes the trace on in a header.
    pub(crate) fn begin_span(&mut self, endpoint: &EndpointId, headers: &mut HeaderMap) {
        if let Some(trace) = &mut self.trace {
            trace.sent(endpoint, headers);
        }
    }

    /// Records that an endpoint has it now, or both endpoints of a pair, and that the answer is awaited.
    pub(crate) fn begin_wait(&mut self, model: &Arc<Model>, endpoints: [Option<&Arc<Endpoint>>; 2], terms: &Terms) {
        let since = Instant::now();
        let expected = Duration::from_secs_f64(terms.ttft_seconds());
        self.waits = endpoints.map(|endpoint| {
            let endpoint = Arc::clone(endpoint?);
            Some(Wait { model: Arc::clone(model), endpoint, since, expected })
        });
    }

    /// Tells the endpoints whose answers were awaited that the request was given up.
    pub(crate) fn given_up(&mut self) {
        for Wait { model, endpoint, since, expected } in take(&mut self.waits).into_iter().flatten() {
            let others = model.served.iter().filter(|served| served.endpoint.id != endpoint.id);
            let heard = others.filter_map(|served| served.endpoint.last_response()).max();
            endpoint.given_up(Instant::now(), since, expected, heard);
        }
    }

    /// Records that another endpoint computed its prompt.
    pub(crate) fn handed_over(&mut self, handed: HandedOver) {
        if let Some(sent) = &mut self.sent {
            sent.handed_over(handed);
        }
    }

    /// Records that an endpoint did not answer it, and no longer counts it there.
    pub(crate) fn failed(&mut self, endpoint: &EndpointId, reason: &str) {
        self.booking = None;
        self.waits = [None, None];
        if let Some(trace) = &mut self.trace {
            trace.failed(reason);
        }
        if let Some(sent) = &mut self.sent {
            sent.failed(endpoint, reason);
        }
    }

    /// Records the status of the answer that is passed on.
    pub(crate) fn record_status(&mut self, status: StatusCode) {
        self.waits = [None, None];
        if let Some(sent) = &self.sent {
            sent.record_status(status);
        }
    }

    /// Releases the tenant's permit and the place at the endpoint, since the last of the answer is about to be sent: the
    /// client may send its next request before this one is dropped.
    pub(crate) fn leave(&mut self) {
        drop(self.admitted.take());
        self.booking = None;
    }

    /// Its id, once an endpoint was picked for it.
    pub(crate) fn request(&self) -> Option<String> {
        Some(self.sent.as_ref()?.record.lock().request.to_string())
    }

    /// Other endpoints that it could have gone to, the cheapest first.
    pub(crate) fn others(&self) -> Vec<EndpointId> {
        let Some(sent) = &self.sent else { return Vec::new() };
        let record = sent.record.lock();
        let others = record.attempts.last().into_iter().flat_map(|attempt| &attempt.others);
        others.map(|other| other.endpoint.clone()).collect()
    }

    /// Counts the tokens of an answer that has ended or was cut off.
    pub(crate) fn wrote(&mut self, endpoint: &Endpoint, meter: &Meter) {
        if meter.has_server_error {
            self.outcome = Outcome::Broken;
        } else if meter.has_last_event && self.outcome == Outcome::Cancelled {
            self.outcome = Outcome::Answered;
        }
        self.judge(endpoint);
        let Some(sent) = &self.sent else { return };
        let streamed = sent.ttft.map(|ttft| sent.at.elapsed().saturating_sub(ttft));
        let output_tokens = meter.output_tokens(self.outcome == Outcome::Answered);
        if let Some(tokens) = output_tokens {
            self.model.wrote(tokens, streamed.filter(|_| !self.several));
        }
        let usage = meter.usage();
        let prompt_tokens = usage.map(|usage| usage.prompt_tokens).or(meter.is_stream().then_some(sent.prompt.tokens));
        // Requests without a prefill count no tokens here, whatever the engine reports to the client.
        let prompt_tokens = prompt_tokens.filter(|_| sent.prompt.tokens > 0);
        let prompt_tokens = prompt_tokens.unwrap_or(0);
        let output_tokens = output_tokens.unwrap_or(0);
        self.metrics.tenants.used(sent.tenant.as_ref(), prompt_tokens, output_tokens);
        if let Some(passing) = &self.passing {
            passing.used(&sent.tenant, prompt_tokens, output_tokens);
        }
        if let Some((lengths, response)) = self.lengths.as_ref().zip(meter.id).filter(|_| prompt_tokens > 0) {
            lengths.set(response, prompt_tokens.saturating_add(output_tokens));
        }
        self.teach(meter.paced_tokens(self.outcome == Outcome::Answered));
        if self.outcome == Outcome::Answered {
            if let Some(usage) = usage {
                self.used(endpoint, usage);
            }
            self.compare_tokens(endpoint);
            self.expect_next(meter.tool());
        }
        if let Some(sent) = &self.sent {
            sent.wrote(output_tokens);
        }
    }

    /// Adds a response that has begun well to the track record of its endpoint.
    fn judge(&self, endpoint: &Endpoint) {
        let Some(peers) = self.peers.as_ref().filter(|_| self.booking.is_some()) else { return };
        match self.outcome {
            Outcome::Answered => endpoint.record_success(Instant::now()),
            Outcome::Broken if !self.is_cut_off() => endpoint.record_failure(Instant::now(), peers.engines()),
            _ => {}
        }
    }

    /// Another piece of the answer has passed. Now and then, tells the fleet how many tokens a stream has by now.
    pub(crate) fn goes_on(&mut self, meter: &Meter) {
        /// The first pieces may have come at once, and show no pace.
        const PIECES_MIN: u32 = 3;
        self.pieces = self.pieces.saturating_add(1);
        let tokens = meter.paced_tokens(false);
        let is_first = self.reported_tokens == 0 && tokens >= Fleet::COUNTED_FIRST;
        let is_next = tokens / Fleet::COUNTED_EVERY > self.reported_tokens / Fleet::COUNTED_EVERY;
        if self.pieces < PIECES_MIN || !(is_first || is_next) {
            return;
        }
        self.reported_tokens = tokens;
        let is_streamed = self.sent.as_ref().is_some_and(|sent| sent.ttft.is_some());
        if let Some(booking) = self.booking.as_ref().filter(|_| is_streamed && !self.several) {
            booking.fleet.lock().generated(Instant::now(), booking.ticket, tokens);
        }
    }

    /// The same for an answer that is over. Several answers at once would show neither a pace nor a length.
    fn teach(&self, tokens: u32) {
        let Some(booking) = self.booking.as_ref().filter(|_| tokens > 0 && !self.several) else { return };
        let mut fleet = booking.fleet.lock();
        let now = Instant::now();
        match self.outcome {
            Outcome::Answered => fleet.generated_all(now, booking.ticket, tokens),
            // What was cut off says nothing about lengths.
            _ => fleet.generated(now, booking.ticket, tokens),
        }
    }

    /// Takes in the engine's own counts, which show whether it still had the part of the prompt that it was sent
    /// before.
    fn used(&mut self, endpoint: &Endpoint, usage: Usage) {
        let Some(sent) = &mut self.sent else { return };
        let usage = sent.used(usage);
        let prompt = &sent.prompt;
        if prompt.is_indexed() {
            self.metrics.used(
                prompt.counted.then_some(prompt.tokens),
                prompt.expected_hit_tokens(&sent.to.terms),
                &usage,
            );
        }
        if let Some((tokens, sent)) = sent.found() {
            endpoint.found(tokens, sent);
        }
        let Some(booking) = &self.booking else { return };
        let mut fleet = booking.fleet.lock();
        fleet.counted(booking.ticket, usage.prompt_tokens);
        if let Some(cached) = sent.cached_tokens() {
            fleet.computed(booking.ticket, prompt.tokens.saturating_sub(cached));
        }
        drop(fleet);
        // The tokens that were loaded, and the time that computing them would have taken.
        let loaded_tokens = sent.loaded_tokens();
        if loaded_tokens == 0 {
            return;
        }
        let rate = booking.fleet.lock().prefill_tokens_per_second(&endpoint.id);
        if let Some(rate) = rate {
            self.metrics.tenants.save(sent.tenant.as_ref(), loaded_tokens, f64::from(loaded_tokens) / rate);
        }
    }

    /// Has the session's context stay cached if the answer calls a `tool` after which it is expected to go on.
    fn expect_next(&self, tool: Option<&[u8]>) {
        let Some((sent, sessions)) = self.sent.as_ref().zip(self.prompts.sessions.as_ref()) else { return };
        let Some((stored, tool)) = sent.to.tracked.as_ref().and_then(Tracked::stored).zip(tool) else { return };
        let prompt = &sent.prompt;
        if let Some(within) = sessions.pause(prompt.space, &prompt.content, tool, stored) {
            sent.expects_next(stored, within, tool);
        }
    }

    /// Learns whether the index can tell who has the prompt. It cannot if the engine tokenises the prompt differently
    /// from the router, or if blocks are not listed for another reason, such as a full directory. If the index has no
    /// answer yet, the counts of tokens are compared.
    fn compare_tokens(&self, endpoint: &Endpoint) {
        let Some(sent) = self.sent.as_ref().filter(|sent| sent.prompt.counted) else { return };
        let prompt = &sent.prompt;
        let is_listed = self.is_listed(sent, endpoint);
        match is_listed.or_else(|| Some(sent.usage?.prompt_tokens == prompt.tokens)) {
            Some(false) => self.misread(sent, endpoint),
            Some(true) if prompt.is_misread => self.prompts.history.not_misread(prompt.space, &prompt.content),
            _ => {}
        }
    }

    /// Whether the index lists the prompt of a streamed answer on the engine's device; `None`: it may not list it yet,
    /// or the engine does not report its cache. An engine stores a prompt before the first token, and cannot evict it
    /// until the last one.
    fn is_listed(&self, sent: &SentRequest, endpoint: &Endpoint) -> Option<bool> {
        let last_block = sent.to.last_block.filter(|_| endpoint.is_reported())?;
        let is_due = sent.at.elapsed() > sent.ttft? + LISTED_AFTER + self.prompts.index_age()?;
        is_due.then(|| self.prompts.is_on_device(&endpoint.id, last_block))?
    }

    /// The index cannot tell who has the prompt: from now on, the history has to.
    fn misread(&self, sent: &SentRequest, endpoint: &Endpoint) {
        if sent.to.has_failed {
            return;
        }
        let SentRequest { prompt, to, .. } = sent;
        self.prompts.history.misread(prompt.space, &prompt.content, to.number);
        // Otherwise, it was recorded when the prompt was sent. A decoding SGLang has no prefix cache.
        if to.sent_before.is_none() && endpoint.prefill_role != PrefillRole::Decodes {
            self.prompts.history.sent(prompt.space, &prompt.content, to.number);
        }
    }

    pub(crate) fn first_token(&mut self) {
        self.awaits_token = false;
        if let Some(trace) = &self.trace {
            trace.first_token();
        }
        let mut guessed = 0;
        if let Some(sent) = &mut self.sent {
            let took = sent.first_token();
            guessed = sent.to.sent_before.unwrap_or(0);
            let prompt = &sent.prompt;
            let taken = sent.taken();
            let terms = taken.map_or(sent.to.terms, |(_, terms)| terms);
            let predicted = terms.ttft_seconds() + sent.to.took.as_secs_f64();
            self.metrics.overall.ttft_error.observe(predicted - took.as_secs_f64());
            // Blocks that another endpoint has just stored for this request are no hit.
            let computed = taken.map_or(prompt.tokens, |_| terms.computed_tokens);
            self.model.first_byte(took, prompt.tokens, computed);
            // A guessed number of tokens is counted at the end, when the engine may have reported the real one.
            if let Some((tokens, terms)) = taken.filter(|_| prompt.counted) {
                self.model.taken(tokens, &terms);
            }
        }
        if let Some(booking) = &self.booking {
            booking.fleet.lock().first_token_unsure(Instant::now(), booking.ticket, guessed);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.model.in_flight.dec();
        self.model.ended(self.outcome);
        if self.outcome == Outcome::Cancelled {
            self.given_up();
        }
        let mut record = None;
        if let Some(sent) = &mut self.sent {
            sent.close_account(self.outcome);
            let took = sent.at.elapsed();
            if matches!(self.outcome, Outcome::Answered | Outcome::Declined) {
                self.model.passed_on(took);
            }
            // The prompt of a stream was counted with its first token, unless its length was guessed.
            let is_due = match sent.ttft {
                Some(_) => !sent.prompt.counted,
                None => self.outcome == Outcome::Answered,
            };
            if let Some((tokens, terms)) = sent.taken().filter(|_| is_due) {
                self.model.taken(tokens, &terms);
            }
            record = Some(sent.ended(self.outcome, took));
        }
        if let Some(trace) = self.trace.take() {
            trace.ended(self.outcome, record.as_deref());
        }
    }
}

impl Drop for Booking {
    fn drop(&mut self) {
        self.fleet.lock().ended(Instant::now(), self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;
    use tokio::sync::watch;
    use weft_index::Match;
    use weft_policy::Overlap;
    use weft_types::{BlockHash, Generation, HolderGrant, HolderId, HolderKey, Incarnation, IndexKey, Roster};

    use super::*;
    use crate::prompt_summary::PromptSummary;
    use crate::prompt_summary::tests::summary;
    use crate::sent_request::tests::sent_request;
    use weft_engines::models::Served;
    use weft_engines::residency::Residency;
    use weft_prompts::fingerprints::Fingerprints;

    /// An index with a single block, on the device of `e1`.
    struct OneBlock;

    impl OneBlock {
        const LISTED: BlockHash = BlockHash::from_bytes([1; BlockHash::LEN]);
    }

    impl Residency for OneBlock {
        fn lookup(&self, prefix: &[IndexKey]) -> (Vec<Match>, Arc<Roster>) {
            let holder = HolderId::new(0);
            let key = HolderKey::Device { endpoint: "e1".parse().unwrap(), rank: 0 };
            let grant = HolderGrant { key, holder, generation: Generation::new(1), incarnation: Incarnation::new(1) };
            let found = (prefix == [Self::LISTED.index_key()]).then_some(Match { holder, blocks: 1 });
            let roster = Roster { holders: [(holder, grant)].into(), ..Roster::default() };
            (found.into_iter().collect(), Arc::new(roster))
        }

        fn age(&self) -> Option<Duration> {
            Some(Duration::ZERO)
        }

        fn rosters(&self) -> watch::Receiver<Arc<Roster>> {
            watch::Sender::default().subscribe()
        }
    }

    fn prompts() -> Arc<Prompts> {
        Arc::new(Prompts::new(Arc::new(OneBlock), Arc::default(), None, false, false, &Registry::new()))
    }

    #[test]
    fn a_prompt_that_the_index_does_not_list_after_a_long_answer_is_misread() {
        let metrics = Arc::new(Metrics::register(&Registry::new(), 0));
        let places = Arc::new(Semaphore::new(1));
        let endpoint = Endpoint::new("e1".parse().unwrap(), "http://e", None).unwrap();
        let is_misread = |last_block: BlockHash, ttft, said: &str| {
            let prompts = prompts();
            let fingerprints = Fingerprints::of_tokens(0, &[7; 640]);
            let place = Arc::clone(&places).try_acquire_owned().unwrap();
            let mut exchange = Exchange::begin(&metrics, &prompts, &places, place, None);
            let prompt = PromptSummary { content: fingerprints.clone(), ..summary(640) };
            let mut sent = sent_request(prompt, Overlap::default());
            sent.at = Instant::now().checked_sub(Duration::from_secs(60)).unwrap();
            sent.to.last_block = Some(last_block.index_key());
            sent.ttft = Some(ttft);
            exchange.sent = Some(Box::new(sent));
            exchange.outcome = Outcome::Answered;
            let mut meter = Meter::default();
            meter.push(said.as_bytes());
            exchange.wrote(&endpoint, &meter);
            prompts.history.was_misread(0, &fingerprints)
        };
        // The second one is still to come, however slow this test is.
        let long_ago = Duration::ZERO;
        let just_now = Duration::from_secs(3600);
        let listed = OneBlock::LISTED;
        let unlisted = BlockHash::from_bytes([2; BlockHash::LEN]);
        let none = "data: [DONE]";
        let differs = r#"{"usage": {"prompt_tokens": 641}}"#;
        assert!(!is_misread(unlisted, long_ago, none), "the engine does not report its cache");
        endpoint.note_reported();
        assert!(is_misread(unlisted, long_ago, none));
        assert!(!is_misread(unlisted, just_now, none), "it may not be listed yet");
        assert!(is_misread(unlisted, just_now, differs));
        assert!(!is_misread(listed, long_ago, differs), "they differ only after the last full block");
    }

    #[test]
    fn requests_that_are_given_up_show_that_an_endpoint_may_hang_if_others_answer() {
        let metrics = Arc::new(Metrics::register(&Registry::new(), 0));
        let places = Arc::new(Semaphore::new(1));
        let prompts = prompts();
        let since = Instant::now().checked_sub(Duration::from_secs(60)).unwrap();
        for (is_answered, others_answer, is_late) in [(true, true, false), (false, false, false), (false, true, true)] {
            let served = ["e1", "e2"].map(|id| Served {
                endpoint: Arc::new(Endpoint::new(id.parse().unwrap(), "http://e", None).unwrap()),
                node: None,
                host: None,
                tier_tokens: 0,
                contract: None,
                key: None,
                takes_salt: false,
            });
            let [endpoint, another] = served.each_ref().map(|served| Arc::clone(&served.endpoint));
            let model = Arc::new(Model { served: served.into(), ..Model::default() });
            endpoint.given_up(since + Duration::from_secs(1), since, Duration::ZERO, None);
            if others_answer {
                another.record_response(Instant::now());
            }
            let place = Arc::clone(&places).try_acquire_owned().unwrap();
            let mut exchange = Exchange::begin(&metrics, &prompts, &places, place, None);
            exchange.waits[0] = Some(Wait { model, endpoint: Arc::clone(&endpoint), since, expected: Duration::ZERO });
            if is_answered {
                exchange.record_status(StatusCode::OK);
            }
            drop(exchange);
            assert_eq!(endpoint.state(Instant::now()) == weft_engines::endpoint::State::Late, is_late);
        }
    }
}
