//! What happens to a request from its arrival at a router until it is handed to an engine.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::{Rng, RngExt};
use weft_policy::{Hold, LinePlace, Waited};

use super::{Event, World};
use crate::replica::Replica;
use crate::view::{EngineView, Rule, View};

impl World<'_> {
    pub(super) fn arrives(&mut self, number: usize, rule: &mut dyn Rule) {
        let router = self.dice.random_range(0..self.setup.routers);
        self.routed[number].arrived_s = self.now_s;
        self.routed[number].router = router;
        if self.setup.engine.by_priority || !rule.may_hold(self.now_s, router) {
            return self.route(number, rule);
        }
        let beginning = self.look(number, |view| view.ask().beginning);
        let place = self.lines[router].enter(beginning, number);
        self.call(number, place, rule);
    }

    pub(super) fn asks(&mut self, number: usize, place: LinePlace, rule: &mut dyn Rule) {
        if self.lines[self.routed[number].router].first().is_some_and(|(_, first)| *first == number) {
            self.call(number, place, rule);
        }
    }

    /// Has a request in a line ask whether it may go, and then those that it calls by going.
    fn call(&mut self, number: usize, place: LinePlace, rule: &mut dyn Rule) {
        let router = self.routed[number].router;
        let mut called = BTreeMap::from([(place, number)]);
        while let Some((place, number)) = called.pop_first() {
            let held = |number: usize| Duration::from_secs_f64(self.now_s - self.routed[number].arrived_s);
            let first = self.lines[router].first().map(|(_, first)| *first).filter(|first| *first != number);
            let waited = Waited { own: held(number), first: first.map(held) };
            if let Some(hold) = self.look(number, |view| rule.holds(view, waited)) {
                self.lines[router].hold(place, hold);
                if first.is_none() {
                    self.schedule(self.now_s + Hold::ASK_EVERY.as_secs_f64(), Event::Asks(number, place));
                }
            } else {
                self.route(number, rule);
                called.extend(self.lines[router].leave(place).map(|(place, number)| (place, *number)));
            }
        }
    }

    fn route(&mut self, number: usize, rule: &mut dyn Rule) {
        let dice = self.dice.next_u64();
        let choice = self.look(number, |view| rule.route(view, dice));
        let views = std::mem::take(&mut self.views);
        self.enqueue(number, choice, &views);
        self.views = views;
    }

    /// Shows the fleet as it is now for a request. The state of the replicas stays in `views`.
    fn look<T>(&mut self, number: usize, at: impl FnOnce(&View<'_>) -> T) -> T {
        self.index.catch_up(self.now_s);
        let router = self.routed[number].router;
        let mut views = std::mem::take(&mut self.views);
        views.clear();
        views.extend((0..self.setup.replicas).map(|replica| self.view(replica, router, number)));
        self.views = views;
        at(&View {
            now_s: self.now_s,
            setup: self.setup,
            number,
            router,
            request: &self.workload.requests[number],
            streamed: self.streamed(number),
            block_tokens: self.workload.block_tokens,
            engines: &self.views,
        })
    }

    fn view(&self, replica: usize, router: usize, number: usize) -> EngineView {
        let Replica { engine, began_s, in_flight, streams, backlog, .. } = &self.replicas[replica];
        let prompt = self.workload.reusable(&self.workload.requests[number]);
        let held = self.index.device(replica, prompt);
        let on_node = self.index.node(self.setup.node(replica), prompt);
        let shared = prompt[..held].iter().take_while(|block| engine.uses(block)).count();
        let capacity_blocks = self.setup.engine.limits(self.workload.block_tokens).blocks;
        let step_began_s = engine.step_began(self.now_s - began_s).map(|seconds| began_s + seconds);
        EngineView {
            serves: self.setup.serves(replica, self.now_s),
            in_flight: in_flight[router],
            last_token_s: step_began_s.filter(|_| streams[router] > 0),
            running: u32::try_from(engine.running()).unwrap_or(u32::MAX),
            queued: u32::try_from(engine.waiting()).unwrap_or(u32::MAX),
            waiting_tokens: backlog.tokens,
            wait_s: backlog.wait_s(self.now_s),
            used_blocks: engine.used_blocks(),
            capacity_blocks,
            used_blocks_after: engine.used_blocks() + self.total_blocks(number) - shared,
            device_blocks: held,
            local_blocks: on_node.max(held),
            lent_blocks: if self.nodes.is_empty() { held } else { on_node },
        }
    }
}
