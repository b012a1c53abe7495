//! weft's own policy: `weft_policy::Fleet`, with the same inputs as in a router.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use weft_policy::{Candidate, Fleet, Gauges, Hold, Pauses, Places, Policy, Priors, Source, Ticket, Waited, turn};
use weft_types::{EndpointId, NodeId};

use super::sent::Sent;
use crate::{Choice, Peer, Request, Rule, Setup, View};

/// One fleet for each router. They exchange what they know as real ones do.
pub(super) struct Weft {
    fleets: Vec<Fleet>,
    /// `None`: engines report their caches.
    sent: Option<Sent>,
    /// Number with which the last report of each router's coming prompts ended.
    coming: Vec<u64>,
    /// When loads were exchanged last.
    exchanged_s: f64,
    endpoints: Vec<EndpointId>,
    nodes: Vec<NodeId>,
    /// For each router and replica: what its gauges have shown, and when they are read next.
    places: Vec<Vec<(Places, f64)>>,
    /// The requests in flight, by their numbers.
    booked: HashMap<usize, Booked>,
    /// What the routers know of pausing sessions, which they tell each other.
    pauses: Pauses,
    /// The instant that stands for virtual time 0.
    origin: Instant,
}

/// A request in flight.
#[derive(Clone, Copy)]
struct Booked {
    router: usize,
    replica: usize,
    ticket: Ticket,
    /// Tokens of the prompt.
    tokens: u32,
    /// Leading tokens of the prompt that its replica was sent before, if caches are not reported.
    guessed_tokens: u32,
}

impl Weft {
    /// Interval at which routers exchange their loads, in seconds.
    const EXCHANGE_S: f64 = 0.1;

    pub(super) fn new(setup: &Setup) -> Self {
        let endpoint = |number: usize| format!("e{number:02}").parse().expect("a letter and digits are a name");
        let node = |number: usize| format!("n{number:02}").parse().expect("a letter and digits are a name");
        let per_token = |bytes_per_s: f64| bytes_per_s / setup.engine.kv_bytes;
        let assumed = setup.rate_error.map(|error| error / setup.engine.speeds.token_s);
        let priors = Priors {
            prefill_tokens_per_second: assumed.unwrap_or(Priors::default().prefill_tokens_per_second),
            local_tokens_per_second: per_token(setup.host.map_or(0.0, |host| host.bytes_per_s)),
            peer_tokens_per_second: per_token(setup.peer_bytes_per_s),
            ..Priors::default()
        };
        Self {
            fleets: (0..setup.routers)
                .map(|_| Fleet::new(Policy::Weft, priors).reserving(setup.reserve_within).weighing(setup.weights))
                .collect(),
            sent: (!setup.reports).then(|| Sent::new(setup.routers, setup.replicas)),
            coming: vec![0; setup.routers],
            exchanged_s: 0.0,
            endpoints: (0..setup.replicas).map(endpoint).collect(),
            nodes: (0..setup.nodes()).map(node).collect(),
            places: vec![vec![Default::default(); setup.replicas]; setup.routers],
            booked: HashMap::new(),
            pauses: Pauses::default(),
            origin: Instant::now(),
        }
    }

    fn at(&self, now_s: f64) -> Instant {
        self.origin + Duration::from_secs_f64(now_s)
    }

    fn exchange(&mut self, now_s: f64) {
        if self.fleets.len() == 1 || now_s < self.exchanged_s + Self::EXCHANGE_S {
            return;
        }
        self.exchanged_s = now_s;
        let now = self.at(now_s);
        if let Some(sent) = &mut self.sent {
            sent.exchange();
        }
        for from in 0..self.fleets.len() {
            let loads = self.fleets[from].loads(now);
            for fleet in self.others(from) {
                fleet.update_remote_load(now, from, loads.clone());
            }
            if self.sent.is_none() {
                let (coming, next) = self.fleets[from].coming_after(now, self.coming[from]);
                self.coming[from] = next;
                for fleet in self.others(from) {
                    fleet.add_remote_coming(now, coming.clone());
                }
            }
        }
    }

    /// Leading tokens of the prompt that each node can send.
    fn nodes(&self, view: &View<'_>) -> Vec<(NodeId, u32)> {
        let fabric = view.setup.peer_bytes_per_s > 0.0 || view.setup.host.is_some();
        let lent = view.engines.chunks(view.setup.node_replicas).map(|engines| {
            // Without host memory, each engine lends what its device has.
            engines.iter().map(|engine| engine.lent_blocks).max().unwrap_or(0)
        });
        let held = self.nodes.iter().zip(lent).filter(|(_, lent)| fabric && *lent > 0);
        held.map(|(node, lent)| (node.clone(), view.tokens(lent))).collect()
    }

    fn candidates<'n>(&self, view: &View<'_>, nodes: &'n [(NodeId, u32)], dice: u64) -> Vec<Candidate<'n>> {
        let sent = self.sent.as_ref().map(|sent| sent.leading_tokens(view, (dice >> 32) as u32));
        self.endpoints
            .iter()
            .zip(view.engines)
            .enumerate()
            .filter(|(_, (_, engine))| engine.serves)
            .map(|(replica, (endpoint, engine))| Candidate {
                endpoint: endpoint.clone(),
                node: Some(self.nodes[view.setup.node(replica)].clone()),
                usable: true,
                last_token: engine.last_token_s.map(|seconds| self.at(seconds)),
                prefills: false,
                device_tokens: sent.as_ref().map_or_else(|| view.tokens(engine.device_blocks), |sent| sent[replica]),
                reported: sent.is_none(),
                memory_tokens: if view.setup.tells_memory {
                    u64::from(view.block_tokens) * engine.capacity_blocks as u64
                } else {
                    0
                },
                places: self.places[view.router][replica].0.get(),
                peer_tokens_per_second: None,
                tier_tokens: view.setup.tier_tokens(),
                nodes,
            })
            .collect()
    }

    /// Reads the gauges of a replica, unless that was done lately.
    fn read_gauges(&mut self, view: &View<'_>, replica: usize) {
        let (places, next_s) = &mut self.places[view.router][replica];
        if view.setup.tells_memory && view.now_s >= *next_s {
            let engine = &view.engines[replica];
            let memory_used = engine.used_blocks as f64 / engine.capacity_blocks as f64;
            places.read(Gauges { running: engine.running, waiting: engine.queued, memory_used });
            *next_s = view.now_s + Places::READ_EVERY.as_secs_f64();
        }
    }

    fn others(&mut self, from: usize) -> impl Iterator<Item = &mut Fleet> {
        self.fleets.iter_mut().enumerate().filter(move |(to, _)| *to != from).map(|(_, fleet)| fleet)
    }
}

impl Rule for Weft {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        self.exchange(view.now_s);
        let nodes = self.nodes(view);
        let candidates = self.candidates(view, &nodes, dice);
        let ask = view.ask();
        let now = self.at(view.now_s);
        self.pauses.goes_on(now, view.request.blocks.iter().copied().map(u64::from));
        let decided = self.fleets[view.router].decide(now, &ask, &candidates, dice);
        let decision = decided.expect("some endpoint is usable");
        let picked = &decision.considered[decision.picked];
        let replica = self.endpoints.iter().position(|endpoint| *endpoint == picked.endpoint).unwrap_or(0);
        if !ask.streamed && picked.in_flight >= Places::LEAST {
            self.read_gauges(view, replica);
        }
        let guessed_tokens = self.sent.as_ref().map_or(0, |sent| sent.add(view, replica));
        let booked =
            Booked { router: view.router, replica, ticket: decision.ticket, tokens: ask.tokens, guessed_tokens };
        self.booked.insert(view.number, booked);
        let from = picked.peer.as_ref().filter(|_| picked.terms.source == Source::Peer);
        let from = from.and_then(|peer| self.nodes.iter().position(|node| node == peer));
        let peer = from.map_or(Peer::Never, |node| Peer::From(node * view.setup.node_replicas));
        let turn = turn(Duration::from_secs_f64(view.now_s), picked.terms.prefill_seconds);
        Choice { replica, peer, turn }
    }

    fn may_hold(&self, now_s: f64, router: usize) -> bool {
        self.fleets[router].may_hold(self.at(now_s))
    }

    fn holds(&mut self, view: &View<'_>, waited: Waited) -> Option<Hold> {
        self.exchange(view.now_s);
        let nodes = self.nodes(view);
        let candidates = self.candidates(view, &nodes, u64::MAX);
        let now = self.at(view.now_s);
        self.fleets[view.router].holds(now, &view.ask(), &candidates, waited)
    }

    fn first_token(&mut self, now_s: f64, number: usize) {
        let now = self.at(now_s);
        if let Some(&Booked { router, ticket, guessed_tokens, .. }) = self.booked.get(&number) {
            self.fleets[router].first_token_unsure(now, ticket, guessed_tokens);
        }
    }

    fn generated(&mut self, now_s: f64, number: usize, tokens: u32) {
        let now = self.at(now_s);
        if let Some(&Booked { router, ticket, .. }) = self.booked.get(&number) {
            self.fleets[router].generated(now, ticket, tokens);
        }
    }

    fn cached(&mut self, number: usize, cached: u32) {
        let Some(&Booked { router, replica, ticket, tokens, guessed_tokens }) = self.booked.get(&number) else {
            return;
        };
        self.fleets[router].computed(ticket, tokens - cached);
        if let Some(sent) = self.sent.as_ref().filter(|_| guessed_tokens > 0) {
            sent.found(router, replica, cached, guessed_tokens);
        }
    }

    fn expects_next(&mut self, now_s: f64, request: &Request) -> bool {
        let now = self.at(now_s);
        let end = request.blocks.last().filter(|_| request.calls_tool);
        end.is_some_and(|end| self.pauses.begins(now, u64::from(*end), 0).is_some())
    }

    fn ended(&mut self, now_s: f64, number: usize, tokens: u32) {
        let now = self.at(now_s);
        if let Some(Booked { router, ticket, .. }) = self.booked.remove(&number) {
            self.fleets[router].generated_all(now, ticket, tokens);
            self.fleets[router].ended(now, ticket);
        }
    }
}
