//! Admission control: decides which requests enter the router, and in which order they go on to the engines. The order
//! is that of the policy's [`Queue`]; here, clients wait in it.
//!
//! A queued request holds its body, and no resources of an engine. Its prompt is tokenised and its endpoint chosen only
//! when its turn has come, since what is cached where will have changed by then.

mod config;
mod in_flight;
mod metrics;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use prometheus::{IntGauge, Registry};
use tokio::sync::oneshot;
use tokio::time::timeout_at;
use weft_policy::{Arrival, Entered, Next, Priority, Queue, QueuePlace, Refused, Why};
use weft_prompts::caller::Caller;
use weft_types::TenantId;

pub use self::config::{AdmissionConfig, TenantShare};
pub(crate) use self::in_flight::Admitted;
use self::in_flight::InFlight;
use self::metrics::Metrics;
use crate::metrics::Counted;
use crate::refusal::Refusal;

/// Header with the priority that a request asks for: `low`, `normal` or `high`, up to its tenant's `priority_max`.
pub(crate) const PRIORITY_HEADER: HeaderName = HeaderName::from_static("x-weft-priority");
/// Header with the longest time that a request wants to wait, in the queue and then for an engine, in milliseconds.
pub(crate) const DEADLINE_HEADER: HeaderName = HeaderName::from_static("x-weft-deadline-ms");

/// Decides which requests are let into the router, and when each may go on to an engine.
#[derive(Debug)]
pub(crate) struct Admission {
    config: AdmissionConfig,
    in_flight: Arc<InFlight>,
    state: Mutex<State>,
    pub(crate) metrics: Metrics,
}

#[derive(Debug)]
struct State {
    /// Queued requests, by tenant; callers without a key are one tenant.
    queue: Queue<Option<TenantId>>,
    /// Reports to each queued request whether it may go on.
    outcomes: HashMap<QueuePlace, oneshot::Sender<Result<(), Refused>>>,
}

/// Permit for one request to be at an engine. Dropping it lets the next request through.
#[derive(Debug)]
pub(crate) struct Passing {
    admission: Arc<Admission>,
    /// Prompt tokens that the tenant was charged when the request came, estimated from the body's size.
    charged: u32,
}

/// A queued request. Dropping it leaves the queue, or passes its permit on if it was let through in the meantime.
struct WaitingClient<'a> {
    admission: Arc<Admission>,
    _counted: Counted<'a>,
    place: QueuePlace,
    outcome: oneshot::Receiver<Result<(), Refused>>,
    /// The outcome was received: there is nothing left to undo.
    resolved: bool,
}

impl Admission {
    pub(crate) fn new(config: AdmissionConfig, per_tenant_max: usize, registry: &Registry) -> Self {
        Self {
            in_flight: Arc::new(InFlight::new(per_tenant_max)),
            state: Mutex::new(State { queue: Queue::new(config.bounds()), outcomes: HashMap::new() }),
            metrics: Metrics::register(registry),
            config,
        }
    }

    /// Whether requests wait in the router while all engines of their model are full.
    pub(crate) fn holds(&self) -> bool {
        self.config.hold
    }

    /// Lets a request into the router, unless its tenant has reached its limit of requests in flight.
    pub(crate) fn admit(&self, caller: &Caller) -> Result<Option<Admitted>, Refusal> {
        self.in_flight.admit(caller).map_err(|in_flight| Refusal::TenantBusy { in_flight })
    }

    /// Waits until a request of about so many `tokens` may go to an engine, at most until its `deadline`; meanwhile it
    /// counts in `count`. `None`: no limit applies to it.
    pub(crate) async fn pass(
        self: &Arc<Self>,
        caller: &Caller,
        headers: &HeaderMap,
        deadline: Option<Instant>,
        tokens: u32,
        count: &IntGauge,
    ) -> Result<Option<Passing>, Refusal> {
        let share = self.config.share(caller.tenant.as_ref());
        let priority = share.priority(priority(headers)?);
        if self.config.passing == 0 && share.tokens_per_second <= 0.0 {
            return Ok(None);
        }
        let now = Instant::now();
        let latest = now + self.config.wait_within;
        let deadline = deadline.map_or(latest, |deadline| deadline.min(latest));
        let arrival = Arrival {
            tenant: caller.tenant.clone(),
            share: share.to_policy(caller.weight),
            priority,
            tokens,
            deadline: Some(deadline),
        };
        let mut waiting = {
            let mut state = self.state.lock();
            match state.queue.enter(now, arrival).map_err(|refused| self.refuse(refused))? {
                Entered::Passes(_) => return Ok(Some(Passing { admission: Arc::clone(self), charged: tokens })),
                Entered::Waits(place) => {
                    let (sender, outcome) = oneshot::channel();
                    state.outcomes.insert(place, sender);
                    state.advance();
                    WaitingClient {
                        admission: Arc::clone(self),
                        _counted: Counted::new(count),
                        place,
                        outcome,
                        resolved: false,
                    }
                }
            }
        };
        let outcome = timeout_at(deadline.into(), &mut waiting.outcome).await;
        self.metrics.waited.observe(now.elapsed().as_secs_f64());
        match outcome {
            Ok(Ok(outcome)) => {
                waiting.resolved = true;
                outcome.map_err(|refused| self.refuse(refused))?;
                Ok(Some(Passing { admission: Arc::clone(self), charged: tokens }))
            }
            // The sender is dropped only after it has sent an outcome, or by this request itself: this is the timeout.
            Ok(Err(_)) | Err(_) => {
                let retry_after = self.state.lock().queue.expected_wait();
                Err(self.refuse(Refused { why: Why::Deadline, retry_after }))
            }
        }
    }

    /// Refuses a request that was let through, since the `wait` for an engine would exceed its deadline. Its tenant is
    /// refunded.
    pub(crate) fn refuse_late(&self, passing: Option<Passing>, tenant: &Option<TenantId>, wait: Duration) -> Refusal {
        if let Some(passing) = passing {
            self.state.lock().queue.refund(tenant, passing.charged);
        }
        self.refuse(Refused { why: Why::Deadline, retry_after: wait })
    }

    fn refuse(&self, refused: Refused) -> Refusal {
        let counts = &self.metrics.refused;
        match refused.why {
            Why::Full => counts.full.inc(),
            Why::Rate => counts.rate.inc(),
            Why::Deadline => counts.deadline.inc(),
        }
        Refusal::NotLetThrough { why: refused.why, retry_after: refused.retry_after }
    }

    /// Frees the place of a request that was let through and has ended.
    fn finish(&self) {
        let mut state = self.state.lock();
        state.queue.finish();
        state.advance();
    }
}

impl Passing {
    /// Charges the tenant for the answer, and for the prompt tokens beyond the estimate that was charged before.
    pub(crate) fn used(&self, tenant: &Option<TenantId>, prompt_tokens: u32, output_tokens: u32) {
        let tokens = prompt_tokens.saturating_sub(self.charged).saturating_add(output_tokens);
        self.admission.state.lock().queue.charge(Instant::now(), tenant, tokens);
    }
}

impl State {
    fn advance(&mut self) {
        let now = Instant::now();
        while let Some(next) = self.queue.next(now) {
            let (place, outcome) = match next {
                Next::Passes(place) => (place, Ok(())),
                Next::Refused(place, refused) => (place, Err(refused)),
            };
            if let Some(sender) = self.outcomes.remove(&place) {
                // This cannot fail: a queued request removes its sender before it drops the receiver.
                let _ = sender.send(outcome);
            }
        }
    }
}

impl Drop for Passing {
    fn drop(&mut self) {
        self.admission.finish();
    }
}

impl Drop for WaitingClient<'_> {
    fn drop(&mut self) {
        if self.resolved {
            return;
        }
        let mut state = self.admission.state.lock();
        state.outcomes.remove(&self.place);
        let was_waiting = state.queue.cancel(self.place);
        drop(state);
        // It was let through just as it gave up: pass the place on to the next request.
        if !was_waiting && matches!(self.outcome.try_recv(), Ok(Ok(()))) {
            self.admission.finish();
        }
    }
}

/// Time until which a request that has just come wants to wait; `None`: it does not say.
pub(crate) fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, Refusal> {
    let Some(value) = headers.get(DEADLINE_HEADER) else { return Ok(None) };
    let millis = value.to_str().ok().and_then(|text| text.trim().parse::<u32>().ok());
    let millis = millis.ok_or_else(|| {
        Refusal::BadRequest(format!("the header {DEADLINE_HEADER} is {value:?}: expected whole milliseconds"))
    })?;
    Ok(Some(Instant::now() + Duration::from_millis(u64::from(millis))))
}

fn priority(headers: &HeaderMap) -> Result<Option<Priority>, Refusal> {
    let Some(value) = headers.get(PRIORITY_HEADER) else { return Ok(None) };
    match value.as_bytes() {
        b"low" => Ok(Some(Priority::Low)),
        b"normal" => Ok(Some(Priority::Normal)),
        b"high" => Ok(Some(Priority::High)),
        _ => {
            Err(Refusal::BadRequest(format!("the header {PRIORITY_HEADER} is {value:?}: expected low, normal or high")))
        }
    }
}
