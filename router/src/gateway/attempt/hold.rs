//! Holds a request back while the engines of its model have no room for it. The policy decides that: see [`Fleet::holds`].
//!
//! [`Fleet::holds`]: weft_policy::Fleet::holds

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use weft_engines::endpoint::PrefillRole;
use weft_policy::{Beginning, Hold, Line, LinePlace, Waited};

use super::{Gateway, Routing};
use crate::exchange::Exchange;
use crate::gateway::context_length::fitting;
use crate::gateway::salts::isolating;
use crate::metrics::Counted;
use crate::refusal::Refusal;

/// The requests that are held, by the name of their model. No line is empty.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<HashMap<String, Line<Arc<Waiter>>>>);

#[derive(Debug)]
struct Waiter {
    since: Instant,
    called: Notify,
}

/// A request in a line, until this is dropped. That calls the next one, so the request has to be booked at an endpoint by
/// then: otherwise, both would take the same gap.
pub(super) struct InLine<'g> {
    lines: &'g Lines,
    model: String,
    place: LinePlace,
    waiter: Arc<Waiter>,
}

impl Gateway {
    /// Whether a request has to ask [`Gateway::hold`] before it is sent.
    pub(super) fn may_hold(&self, routing: &Routing) -> bool {
        // Of engines that work in pairs, it is not known which one lets a request wait.
        let work_alone =
            || routing.model.served.iter().all(|served| served.endpoint.prefill_role == PrefillRole::ForItself);
        routing.may_be_held && self.fleet.lock().may_hold(routing.let_through) && work_alone()
    }

    /// Waits until a request should be sent, for `limits.first_byte_within` at most. Refuses it if that is after its
    /// deadline. While an engine has room for it, it waits for half of that at most.
    pub(super) async fn hold(&self, routing: &mut Routing, exchange: &mut Exchange) -> Result<InLine<'_>, Refusal> {
        let in_line = self.lines.enter(&routing.model.name, routing.ask(routing.streamed).beginning);
        let since = in_line.waiter.since;
        let counts = Arc::clone(self.metrics.by_model.of(&routing.model));
        let mut waiting = None;
        let result = loop {
            let now = Instant::now();
            let waited = in_line.waited(now);
            let left = self.limits.first_byte_within.saturating_sub(waited.own);
            // It is likely to be held as long as the first one has been.
            let wait = waited.first.unwrap_or(waited.own);
            let Some(hold) = self.holds(now, routing, waited).filter(|_| !left.is_zero()) else { break Ok(()) };
            let patience = routing.deadline.map(|deadline| deadline.saturating_duration_since(since));
            let patience = patience.map(|patience| if hold.has_room { patience / 2 } else { patience });
            if patience.is_some_and(|patience| patience <= wait) {
                if hold.has_room {
                    break Ok(());
                }
                break Err(self.admission.refuse_late(exchange.passing.take(), &routing.caller.tenant, wait));
            }
            in_line.hold(hold);
            waiting.get_or_insert_with(|| Counted::new(&counts.waiting));
            let left = patience.map_or(left, |patience| left.min(patience.saturating_sub(waited.own)));
            let within = if waited.first.is_none() { Hold::ASK_EVERY.min(left) } else { left };
            _ = timeout(within, in_line.waiter.called.notified()).await;
            self.renew(routing);
        };
        if waiting.is_some() {
            routing.let_through = Instant::now();
            self.admission.metrics.waited.observe((routing.let_through - since).as_secs_f64());
        }
        result.map(|()| in_line)
    }

    fn holds(&self, now: Instant, routing: &Routing, waited: Waited) -> Option<Hold> {
        let (candidates, _) = self.candidates(routing, |_| false);
        self.fleet.lock().holds(now, &routing.ask(routing.streamed), &candidates, waited)
    }

    /// Catches up on which engines serve the request's model, and on what they have cached. The engines stay as they
    /// were if the prompt would have to be hashed anew, or if not all of the new ones keep tenants apart.
    fn renew(&self, routing: &mut Routing) {
        let models = self.models.load();
        let model = models.get_served(&routing.model.name).filter(|model| {
            let all_isolate = isolating(model, routing.isolated, false).is_ok_and(|some| Arc::ptr_eq(&some, model));
            all_isolate && model.keys == routing.model.keys
        });
        if let Some(model) = model {
            routing.model = fitting(Arc::clone(model), &routing.prompt);
        }
        self.prompts.look_again(&mut routing.prompt);
    }
}

impl Lines {
    fn enter(&self, model: &str, beginning: Beginning) -> InLine<'_> {
        let waiter = Arc::new(Waiter { since: Instant::now(), called: Notify::new() });
        let place = self.0.lock().entry(model.to_owned()).or_default().enter(beginning, Arc::clone(&waiter));
        InLine { lines: self, model: model.to_owned(), place, waiter }
    }
}

impl InLine<'_> {
    fn waited(&self, now: Instant) -> Waited {
        let lines = self.lines.0.lock();
        let line = lines.get(&self.model);
        let first = line.and_then(Line::first).filter(|(place, _)| *place != self.place);
        Waited { own: now - self.waiter.since, first: first.map(|(_, first)| now - first.since) }
    }

    fn hold(&self, hold: Hold) {
        if let Some(line) = self.lines.0.lock().get_mut(&self.model) {
            line.hold(self.place, hold);
        }
    }
}

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        let mut lines = self.lines.0.lock();
        let Some(line) = lines.get_mut(&self.model) else { return };
        for (_, waiter) in line.leave(self.place) {
            waiter.called.notify_one();
        }
        if line.first().is_none() {
            lines.remove(&self.model);
        }
    }
}
