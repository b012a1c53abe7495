//! Sends a request to the best endpoint, and retries at the next best if that one fails. The table in
//! `endpoint/health.rs` lists what counts as a failure (docs/adr/0033).

mod deadline;
mod decide;
mod hold;
mod prefill;
mod priority;

use std::future::poll_fn;
use std::mem::replace;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use tokio::time::sleep;
use tracing::warn;
use weft_engines::endpoint::{Cutoff, Endpoint, PrefillRole, Reply, TURN_HEADER};
use weft_engines::models::Model;
use weft_engines::upstream::{Bodies, EngineRequest, EngineResponse, NoAnswer};
use weft_prompts::caller::Caller;
use weft_prompts::prompt::{Prompt, Surface};
use weft_prompts::tag::Tagging;
use weft_prompts::turns::Origin;
use weft_types::{EndpointId, NodeId};

use self::decide::Picked;
pub(crate) use self::hold::Lines;
use super::context_length::no_longer_than;
use super::salts::Isolated;
use super::{Gateway, suspects};
use crate::accounting::Application;
use crate::exchange::Exchange;
use crate::refusal::Refusal;
use crate::request_id::RequestId;
use crate::usage::request::with_usage;

/// Most engines that may have begun the same request, one after the other.
const BEGUN_MAX: usize = 2;
/// Most engines that answer that they are full, one after the other. That answer may come from a proxy in front of an
/// engine that the request has crashed.
const FULL_MAX: usize = 4;
/// Most engines that cannot be reached, one after the other, not counting those that refuse the connection: the fault
/// may be this host's own network.
const UNREACHED_MAX: usize = 2;
/// Retries are spread over this time, so that the requests of a failed endpoint do not reach the others in one burst.
const ELSEWHERE_WITHIN: Duration = Duration::from_millis(20);

/// A request that was parsed and admitted, ready to be sent to an engine.
pub(crate) struct Routing {
    pub(crate) id: RequestId,
    /// The client's own id for the request.
    pub(super) clients_id: Option<String>,
    pub(super) caller: Arc<Caller>,
    pub(crate) model: Arc<Model>,
    pub(crate) prompt: Prompt,
    /// Key in the history of the session that the caller named.
    pub(super) session: Option<u64>,
    /// Who has sent it, for the report; `None`: it has no prompt.
    pub(super) sender: Option<(Application, Origin)>,
    /// `None`: no engine is asked for the blocks of the prompt.
    pub(super) tagging: Option<Tagging>,
    pub(crate) streamed: bool,
    /// Whether it may wait in the router while all engines are full.
    pub(super) may_be_held: bool,
    /// Which engines keep callers with different salts apart on its path.
    pub(super) isolated: Isolated,
    pub(crate) bodies: Bodies,
    pub(super) body_read_at: Instant,
    /// When admission let the request through to the engines.
    pub(super) let_through: Instant,
    /// Time until which the client wants to wait for an engine; `None`: it does not say.
    pub(super) deadline: Option<Instant>,
}

/// The answer of the endpoint that a request was routed to.
pub(super) struct Routed {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) streamed: bool,
    pub(super) arrived: EngineResponse,
}

impl Gateway {
    /// Sends a request to the best endpoint, and to the next best if that one fails, as long as [`Tries::may_go_on`]
    /// allows it.
    pub(super) async fn attempt(
        &self,
        routing: &mut Routing,
        request: &mut EngineRequest,
        exchange: &mut Exchange,
    ) -> Result<Routed, Refusal> {
        self.check_deadline(routing, |_| false, exchange)?;
        if self.quarantine.has(routing.let_through, &request.body) {
            return Err(Refusal::Quarantined);
        }
        let mut tried = Vec::new();
        let mut in_line = None;
        // Boxed, since few requests need these: otherwise they would enlarge the future of every request.
        if self.may_hold(routing) {
            in_line = Some(Box::pin(self.hold(routing, exchange)).await?);
            tried = self.gone(&routing.model);
        } else if !routing.prompt.prefill.is_empty() {
            Box::pin(self.prefill_through_nodes(routing, &request.headers)).await;
            // Endpoints may have gone in the meantime.
            tried = self.gone(&routing.model);
        }
        let mut tries = Tries {
            gateway: self,
            routing,
            exchange,
            tried,
            begun: 0,
            refused: Vec::new(),
            unreached: 0,
            is_over: false,
            is_suspect: false,
            erred: None,
            silent_host: None,
            fallback: None,
        };
        while tries.may_go_on() {
            if tries.begun > 0 {
                sleep(ELSEWHERE_WITHIN.mul_f64(rand::random())).await;
            }
            let Some(mut picked) = tries.pick() else { break };
            drop(in_line.take());
            tries.exchange.begin_span(&picked.served.endpoint.id, &mut request.headers);
            if let Some(turn) = self.turn(routing, &picked.terms) {
                request.headers.insert(TURN_HEADER, turn);
            }
            let asked = tries.send(request, &mut picked).await;
            match asked {
                Ok(arrived) if tries.may_fit_elsewhere(&picked, arrived.status()) => tries.too_long(&picked, arrived),
                Ok(arrived) if self.is_for_client(&picked.served.endpoint, arrived.status()) => {
                    return Ok(tries.accept(&picked, arrived));
                }
                Ok(arrived) => tries.failed(&picked, arrived),
                Err(no_answer) => tries.unanswered(&picked, &no_answer, &request.body),
            }
        }
        // A request that several engines have refused or failed is to blame itself.
        if tries.refused.len() <= 1 && tries.begun <= 1 {
            tries.blame_engines();
        }
        let nobody = || Err(Refusal::NoEndpoint { model: routing.model.name.clone() });
        tries.fallback.map_or_else(nobody, |fallback| fallback.1)
    }

    /// Endpoints of a model that no longer exist.
    fn gone(&self, model: &Model) -> Vec<EndpointId> {
        let models = self.models.load();
        let served = model.served.iter().map(|served| &served.endpoint.id);
        served.filter(|id| !models.endpoints().contains_key(*id)).cloned().collect()
    }

    /// Whether an endpoint's answer is final for the client, even if it is an error. Otherwise, another endpoint may be
    /// tried.
    fn is_for_client(&self, endpoint: &Endpoint, status: StatusCode) -> bool {
        Reply::of(status) == Reply::Answer && !self.upstream.is_key_refused(endpoint, status)
    }
}

/// State of a request that is tried at one endpoint after the other.
struct Tries<'r> {
    gateway: &'r Gateway,
    routing: &'r Routing,
    exchange: &'r mut Exchange,
    /// Endpoints to leave out: they were tried, or no longer exist.
    tried: Vec<EndpointId>,
    /// Engines that may have begun the request.
    begun: usize,
    /// Engines that answered that they are full.
    refused: Vec<Arc<Endpoint>>,
    /// Engines that could not be reached, without those that refused the connection.
    unreached: usize,
    /// Whether no other endpoint may be tried, since this one may still be busy with the request.
    is_over: bool,
    /// Whether an endpoint fell silent after it got the request.
    is_suspect: bool,
    /// The last endpoint that failed the request.
    erred: Option<Arc<Endpoint>>,
    /// Host of the last endpoint that gave no answer.
    silent_host: Option<NodeId>,
    /// What the client gets if no other endpoint does better, and the failure that this comes from.
    /// Boxed, since few requests need it.
    fallback: Option<Box<(Failure, Result<Routed, Refusal>)>>,
}

/// How an endpoint failed a request. The client gets the answer of the greatest failure, and of the last among equals.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    /// The endpoint refused the router's API key. The client would mistake this for a refusal of its own key.
    KeyRefused,
    /// The endpoint refused the request, and another has a longer context.
    TooLong,
    /// No answer came.
    Unanswered,
    /// The endpoint answered with an error.
    Error,
    /// The endpoint fell silent. After any other error, the client would repeat a request that may hang engines.
    FellSilent,
}

impl<'r> Tries<'r> {
    /// Whether another endpoint may be tried.
    fn may_go_on(&self) -> bool {
        // The request itself may have crashed the engine, and may crash the next one, too.
        let begun_max = if self.gateway.limits.retry { BEGUN_MAX } else { 1 };
        !self.is_over && self.begun < begun_max && self.refused.len() < FULL_MAX && self.unreached < UNREACHED_MAX
    }

    /// Picks the best endpoint that was not tried yet. After a failure, endpoints that failed other requests come last:
    /// if two broken endpoints were tried in a row, the request would be blamed instead of them. So do those beside
    /// an endpoint that gave no answer: their host may be lost.
    fn pick(&mut self) -> Option<Picked<'r>> {
        let was_tried = |one: &Endpoint| self.tried.contains(&one.id);
        if self.fallback.is_some() {
            // Those that compute for decoding SGLangs stay candidates: without one, none that decodes can be picked.
            let answers_last = |one: &Endpoint| one.prefill_role == PrefillRole::ForOthers;
            let is_beside = |one: &Endpoint| {
                self.silent_host.is_some()
                    && self.routing.model.served_by(&one.id).is_some_and(|it| it.host == self.silent_host)
            };
            let comes_last = |one: &Endpoint| one.was_unable() || answers_last(one) || was_tried(one) || is_beside(one);
            let picked = self.gateway.decide(self.routing, comes_last, self.exchange);
            if picked.is_some() {
                return picked;
            }
        }
        self.gateway.decide(self.routing, was_tried, self.exchange)
    }

    /// Sends the request to the picked endpoint. At the first try, another endpoint may compute the prompt for it; not
    /// later, since an engine hands over its blocks only once.
    async fn send(&mut self, request: &EngineRequest, picked: &mut Picked<'r>) -> Result<EngineResponse, NoAnswer> {
        let gateway = self.gateway;
        let routing = self.routing;
        let asks_usage = if routing.streamed { with_usage(request, &picked.served.endpoint) } else { None };
        self.exchange.hides_usage = asks_usage.is_some();
        let request = asks_usage.as_deref().unwrap_or(request);
        let only_decodes = picked.served.endpoint.prefill_role == PrefillRole::Decodes;
        if only_decodes && Surface::of(request.path.path()).has_prompt() {
            gateway.keep_reasons(routing, picked, self.exchange);
            return Box::pin(self.ask_both(request, picked)).await;
        }
        let mut with_blocks = None;
        if self.tried.is_empty()
            && let Some(prefill) = gateway.prefill_between_engines(routing, request, picked)
        {
            gateway.keep_reasons(routing, picked, self.exchange);
            with_blocks = Box::pin(gateway.transfer(prefill, routing, request, self.exchange)).await;
        }
        let changed = with_blocks.or_else(|| picked.tagged.map(|tagged| Box::new(tagged.on(request))));
        let request = changed.as_deref().unwrap_or(request);
        self.exchange.begin_wait(&routing.model, [Some(&picked.served.endpoint), None], &picked.terms);
        let mut asked = pin!(gateway.upstream.ask(&picked.served.endpoint, picked.served.takes_salt, request));
        poll_fn(|cx| {
            let polled = asked.as_mut().poll(cx);
            // The request is under way by now, and not delayed by this.
            gateway.keep_reasons(routing, picked, self.exchange);
            polled
        })
        .await
    }

    /// The endpoint's answer goes to the client.
    fn accept(&self, picked: &Picked<'_>, arrived: EngineResponse) -> Routed {
        picked.served.endpoint.record_answer();
        self.blame_engines();
        if arrived.status().is_client_error() {
            self.gateway.not_taken(self.routing, picked);
        }
        self.routed(picked, arrived)
    }

    /// Counts the request against the engines that have refused or failed it.
    fn blame_engines(&self) {
        for endpoint in &self.refused {
            endpoint.blame_for_refusal(Instant::now());
        }
        if let Some(endpoint) = &self.erred {
            endpoint.record_failure(Instant::now(), self.routing.model.engines());
        }
    }

    /// Whether an endpoint may have refused the request for its length, and another has a longer context. Each program
    /// has its own words for that, so all answers with this status count.
    fn may_fit_elsewhere(&self, picked: &Picked<'_>, status: StatusCode) -> bool {
        let has_longer = || no_longer_than(&self.routing.model, &picked.served.endpoint).is_some();
        status == StatusCode::BAD_REQUEST && self.gateway.limits.retry && has_longer()
    }

    /// Leaves only endpoints with a longer context than the one that refused the request, which is not to blame.
    fn too_long(&mut self, picked: &Picked<'_>, arrived: EngineResponse) {
        let shorter = no_longer_than(&self.routing.model, &picked.served.endpoint).into_iter().flatten();
        self.tried.extend(shorter.map(|served| served.endpoint.id.clone()));
        let routed = self.routed(picked, arrived);
        self.record_failure(picked, "it answered 400, and others have a longer context", Failure::TooLong, Ok(routed));
    }

    /// The endpoint's answer is not final for the client: records the failure.
    fn failed(&mut self, picked: &Picked<'_>, arrived: EngineResponse) {
        let endpoint = &picked.served.endpoint;
        let status = arrived.status();
        let reason = format!("it answered {status}");
        let failure = match Reply::of(status) {
            // Such an answer would go to the client, if it did not refuse the router's own API key.
            Reply::Answer => {
                self.request_failed(endpoint, &reason);
                Failure::KeyRefused
            }
            Reply::Full => {
                self.refused.push(Arc::clone(endpoint));
                // A full endpoint has not begun the request. It counts only if it was known to refuse: then all
                // may be full, and further tries would add to their load.
                self.begun += usize::from(picked.was_avoided || !self.gateway.limits.retry);
                Failure::Error
            }
            Reply::Failed => {
                self.begun += 1;
                self.request_failed(endpoint, &reason);
                Failure::Error
            }
        };
        let routed = self.routed(picked, arrived);
        self.record_failure(picked, &reason, failure, Ok(routed));
    }

    /// The endpoint did not answer: records the failure.
    fn unanswered(&mut self, picked: &Picked<'_>, no_answer: &NoAnswer, body: &Bodies) {
        let endpoint = &picked.served.endpoint;
        let reason = no_answer.to_string();
        self.silent_host.clone_from(&picked.served.host);
        match no_answer {
            NoAnswer::Refused(_) | NoAnswer::Unreached(_) => {
                self.unreached += usize::from(matches!(no_answer, NoAnswer::Unreached(_)));
                let pause = endpoint.failed(Instant::now());
                self.gateway.log_failure(endpoint, self.routing, &reason, pause);
            }
            NoAnswer::Unanswered(_) => {
                self.begun += 1;
                self.request_failed(endpoint, &reason);
            }
            NoAnswer::FellSilent => {
                self.begun += 1;
                if replace(&mut self.is_suspect, true) {
                    self.gateway.quarantine.add(Instant::now(), body);
                }
                self.tried.extend(suspects::spared(&self.routing.model, Instant::now()));
                self.gateway.log_failure(endpoint, self.routing, &reason, None);
            }
            // The engine may be busy with this request. Another would have to do all of the work again.
            NoAnswer::Late { .. } => {
                self.is_over = true;
                self.gateway.log_failure(endpoint, self.routing, &reason, None);
                self.exchange.given_up();
            }
            // The endpoint is not to blame: it got no request, or was put to sleep.
            NoAnswer::NoPrefill | NoAnswer::Asleep => {}
        }
        let refusal = match no_answer {
            NoAnswer::NoPrefill | NoAnswer::Asleep => Refusal::NoEndpoint { model: self.routing.model.name.clone() },
            NoAnswer::FellSilent => Refusal::FellSilent { endpoint: endpoint.id.to_string() },
            _ => Refusal::Upstream { endpoint: endpoint.id.to_string(), reason: reason.clone() },
        };
        let failure = if matches!(no_answer, NoAnswer::FellSilent) { Failure::FellSilent } else { Failure::Unanswered };
        self.record_failure(picked, &reason, failure, Err(refusal));
    }

    /// The endpoint failed the request. If another endpoint did so before, the request is to blame: otherwise, a client
    /// that repeats it would take one endpoint after the other out of service.
    fn request_failed(&mut self, endpoint: &Arc<Endpoint>, reason: &str) {
        match self.erred.replace(Arc::clone(endpoint)) {
            None => self.gateway.endpoint_erred(endpoint, self.routing, reason),
            Some(other) => [&other, endpoint].into_iter().for_each(|one| one.record_shared_error()),
        }
    }

    /// Records that an endpoint failed the request. `result`: what the client gets if no other endpoint does better.
    fn record_failure(&mut self, picked: &Picked<'_>, reason: &str, failure: Failure, result: Result<Routed, Refusal>) {
        if self.fallback.as_ref().is_none_or(|fallback| failure >= fallback.0) {
            self.fallback = Some(Box::new((failure, result)));
        }
        let endpoint = &picked.served.endpoint.id;
        self.tried.push(endpoint.clone());
        self.exchange.failed(endpoint, reason);
        self.gateway.not_taken(self.routing, picked);
    }

    fn routed(&self, picked: &Picked<'_>, arrived: EngineResponse) -> Routed {
        Routed { endpoint: Arc::clone(&picked.served.endpoint), streamed: self.routing.streamed, arrived }
    }
}

impl Gateway {
    /// An endpoint failed a request. After several in a row it gets no requests for a while, unless too few others
    /// serve one of its models: a single caller or adapter may be to blame for the failures.
    fn endpoint_erred(&self, endpoint: &Endpoint, routing: &Routing, reason: &str) {
        let errors = endpoint.record_error();
        let models = self.models.load();
        // SGLangs that work in pairs cannot take over each other's part.
        let part = |one: &Endpoint| {
            let role = one.prefill_role;
            (role == PrefillRole::Decodes, role.bootstrap_port().is_some())
        };
        let can_spare_it = |model: &Model| {
            let alike = || model.engines().filter(|other| part(other) == part(endpoint));
            let left = alike().filter(|other| other.id != endpoint.id && other.serves());
            left.count() >= Cutoff::least_in_use(alike().count())
        };
        let mut its_models = models.served().filter(|model| model.served_by(&endpoint.id).is_some());
        let goes = errors >= Endpoint::ERRORS_MAX && its_models.all(|model| can_spare_it(model));
        let pause = if goes { endpoint.failed(Instant::now()) } else { None };
        self.log_failure(endpoint, routing, &format!("{reason} ({errors} in a row)"), pause);
    }

    /// Logs why an endpoint did not answer a request: always if it gets no requests for a `pause`, otherwise at most
    /// once a minute.
    fn log_failure(&self, endpoint: &Endpoint, routing: &Routing, reason: &str, pause: Option<Duration>) {
        let request = routing.id.as_str();
        let url = &endpoint.url;
        if let Some(pause) = pause {
            warn!(request, endpoint = %endpoint.id, %url,
                "an endpoint failed: {reason}. It gets no requests for {pause:?}, and then until it passes a probe");
            self.count_endpoints();
        } else if endpoint.errors.is_due() {
            warn!(request, endpoint = %endpoint.id, %url,
                "an endpoint failed: {reason}. Further errors within a minute are only counted in the metrics");
        }
    }
}
