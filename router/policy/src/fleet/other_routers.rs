//! What a fleet tells other routers in front of the same endpoints, and hears from them.

use std::time::Instant;

use weft_types::EndpointId;

use super::Fleet;
use crate::{ComingPrompt, Load, Ticket};

impl Fleet {
    /// Takes the load that another router reports per endpoint, which replaces its last report. `router`: any number,
    /// always the same for one router.
    pub fn update_remote_load(&mut self, now: Instant, router: usize, loads: Vec<(EndpointId, Load)>) {
        for (name, load) in &loads {
            if let Some(engine) = self.engines.get_mut(name) {
                engine.sent_adapter(load.adapter);
            }
        }
        self.other_routers.update(now, router, loads);
    }

    /// Load that this router puts on each endpoint, to be reported to other routers.
    pub fn loads(&mut self, now: Instant) -> Vec<(EndpointId, Load)> {
        let mut loads = Vec::new();
        for (name, engine) in self.engines.entries_mut() {
            engine.advance(now, self.other_routers.load(now, name), &self.priors);
            if engine.own_requests().0 > 0 {
                loads.push((name.clone(), engine.load(now)));
            }
        }
        loads
    }

    /// Prompts that were sent since the report that ended with this number, at first 0, and that wait to be computed: to
    /// be reported to other routers. Returns the number to ask with next.
    pub fn coming_after(&self, now: Instant, number: u64) -> (Vec<ComingPrompt>, u64) {
        // After a restart, numbers begin anew.
        let from = Ticket(if number > self.next_ticket { 0 } else { number });
        let engines = self.engines.entries().iter();
        let mut queued: Vec<_> =
            engines.flat_map(|(name, one)| one.coming_from(from).map(move |it| (name, it))).collect();
        queued.sort_unstable_by_key(|(_, (ticket, ..))| *ticket);
        let mut chunks = 0;
        let mut coming = Vec::new();
        for (name, (ticket, due, beginning)) in queued {
            chunks += beginning.chunks().len();
            if chunks > ComingPrompt::CHUNKS_MAX && !coming.is_empty() {
                return (coming, ticket.0);
            }
            coming.push(ComingPrompt {
                endpoint: name.clone(),
                seconds: due.saturating_duration_since(now).as_secs_f64(),
                space: beginning.space(),
                chunk_tokens: beginning.chunk_tokens(),
                chunks: beginning.chunks().to_vec(),
            });
        }
        (coming, self.next_ticket)
    }

    /// Takes such a report of another router.
    pub fn add_remote_coming(&mut self, now: Instant, coming: Vec<ComingPrompt>) {
        self.coming.add(now, coming);
    }
}
