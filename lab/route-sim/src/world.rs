//! Simulates the events of a run in the order of virtual time.

mod routers;

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::Range;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use weft_engine_model as model;
use weft_policy::{Fleet, Line, LinePlace};

use crate::disk::Disk;
use crate::index::{BlockPlace, Index};
use crate::links::Links;
use crate::node::{Change, Loads, Node};
use crate::replica::{Backlog, Replica};
use crate::view::{Choice, EngineView, Peer, Rule};
use crate::{Run, Setup, TooLarge, Workload};

/// An item with a time. The earliest one compares as the greatest, so that a max-heap returns it first.
#[derive(Debug)]
struct At<T> {
    at: f64,
    /// Among items with the same time, the lowest comes first.
    order: u64,
    what: T,
}

#[derive(Debug)]
enum Event {
    /// A request arrives.
    Arrives(usize),
    /// A request that is held at this place of its router asks again, if it is still the first there.
    Asks(usize, LinePlace),
    /// A request has reached its engine, and its loads are done.
    Loaded(usize),
    /// The steps of a replica end, if they still have this version.
    Ends(usize, u64),
}

/// Replays a workload under a rule. `seed` determines how ties are broken, and which router gets a request.
///
/// # Errors
/// A request is larger than an engine's device memory.
pub fn simulate(setup: &Setup, workload: &Workload, rule: &mut dyn Rule, seed: u64) -> Result<Run, TooLarge> {
    workload.check(&setup.engine)?;
    let mut world = World::new(setup, workload, rule.pools_memory(), seed);
    for (number, request) in workload.requests.iter().enumerate().filter(|(_, request)| request.first) {
        world.schedule(request.after_s, Event::Arrives(number));
    }
    while let Some(event) = world.events.pop() {
        world.now_s = event.at;
        match event.what {
            Event::Arrives(number) => world.arrives(number, rule),
            Event::Asks(number, place) => world.asks(number, place, rule),
            Event::Loaded(number) => world.loaded(number),
            Event::Ends(replica, version) if version == world.replicas[replica].version => world.ends(replica, rule),
            Event::Ends(..) => {}
        }
    }
    Ok(world.finish())
}

struct World<'a> {
    setup: &'a Setup,
    workload: &'a Workload,
    now_s: f64,
    events: BinaryHeap<At<Event>>,
    scheduled: u64,
    replicas: Vec<Replica>,
    /// Those that have host memory, or a single one for all if memory is pooled.
    nodes: Vec<Node>,
    is_pooled: bool,
    links: Links,
    index: Index,
    dice: ChaCha8Rng,
    routed: Vec<Routed>,
    /// For each router, the numbers of the requests that it holds back.
    lines: Vec<Line<usize>>,
    views: Vec<EngineView>,
    run: Run,
}

/// What happened to a request.
#[derive(Clone, Debug, Default)]
struct Routed {
    arrived_s: f64,
    router: usize,
    replica: usize,
    expected_tokens: u64,
    expected_s: f64,
    /// Tokens of the prompt that were not computed.
    cached_tokens: u32,
    /// Tokens of the answer so far.
    generated: u32,
    /// The prompt brings the result of a tool.
    after_tool: bool,
    /// Blocks of the prompt that are loaded from host memory, and those that are fetched from a peer.
    loads: [Range<usize>; 2],
}

impl<'a> World<'a> {
    fn new(setup: &'a Setup, workload: &'a Workload, is_pooled: bool, seed: u64) -> Self {
        assert!(
            (1..=Setup::REPLICAS_MAX).contains(&setup.replicas),
            "{} replicas: expected 1 to {}",
            setup.replicas,
            Setup::REPLICAS_MAX
        );
        // No node needs room for more blocks than there are.
        let blocks_of =
            |tokens: u64| ((tokens / u64::from(workload.block_tokens)) as usize).min(workload.blocks.max(1));
        let host = setup.host.map_or(0, |host| host.tokens);
        let own = setup.engine.device_tokens * setup.replicas as u64;
        let (nodes, capacity) = match (is_pooled, blocks_of(host)) {
            (true, _) => (1, blocks_of(own + host * setup.nodes() as u64)),
            (false, 0) => (0, 0),
            (false, host) => (setup.nodes(), host),
        };
        let disk = |disk: crate::Disk| {
            let blocks_per_day = disk.writes_per_day * disk.tokens as f64 / f64::from(workload.block_tokens);
            Disk::new(blocks_of(disk.tokens), disk.tokens / host.max(1), blocks_per_day as u64)
        };
        let node = |number: usize| {
            // Memory that has room for everything needs no write-backs.
            let has_all = is_pooled || capacity >= workload.blocks;
            let engines =
                if has_all { 0 } else { setup.node_replicas.min(setup.replicas - number * setup.node_replicas) };
            let node = Node::new(capacity, setup.disk.filter(|_| !is_pooled).map(disk));
            node.with_engines(engines, setup.engine.limits(workload.block_tokens).blocks)
        };
        let replica = |replica| {
            let speeds = setup.engine.speeds.times(setup.factor(replica));
            Replica {
                engine: model::Engine::new(speeds, setup.engine.limits(workload.block_tokens)),
                began_s: 0.0,
                version: 0,
                in_flight: vec![0; setup.routers],
                streams: vec![0; setup.routers],
                backlog: Backlog::default(),
                busy_s: 0.0,
            }
        };
        Self {
            setup,
            workload,
            now_s: 0.0,
            events: BinaryHeap::new(),
            scheduled: 0,
            replicas: (0..setup.replicas).map(replica).collect(),
            nodes: (0..nodes).map(node).collect(),
            is_pooled,
            links: Links::new(setup),
            index: Index::new(workload.blocks, setup.disk.is_some(), setup.index_lag_s),
            dice: ChaCha8Rng::seed_from_u64(seed),
            routed: vec![Routed::default(); workload.requests.len()],
            lines: (0..setup.routers).map(|_| Line::default()).collect(),
            views: Vec::with_capacity(setup.replicas),
            run: Run::default(),
        }
    }

    fn schedule(&mut self, at: f64, what: Event) {
        self.scheduled += 1;
        self.events.push(At { at, order: self.scheduled, what });
    }

    /// Whether a router sees the request's first token. Multiples of the golden ratio spread the other requests evenly.
    fn streamed(&self, number: usize) -> bool {
        (number as f64 * 0.618_033_988_75).fract() >= self.setup.unstreamed
    }

    /// [`Setup::latency_s`] for one request. Multiples of the root of two spread them evenly.
    fn latency_s(&self, number: usize) -> f64 {
        self.setup.latency_s * (0.5 + (number as f64 * std::f64::consts::SQRT_2).fract())
    }

    fn total_blocks(&self, number: usize) -> usize {
        let request = &self.workload.requests[number];
        (request.input_tokens + request.output_tokens).div_ceil(self.workload.block_tokens) as usize
    }

    /// Hands a request to an engine, and begins its loads.
    fn enqueue(&mut self, number: usize, choice: Choice, views: &[EngineView]) {
        let Routed { arrived_s, router, .. } = self.routed[number];
        let replica = choice.replica;
        let workload = self.workload;
        let request = &workload.requests[number];
        let prompt = workload.reusable(request);
        let device = self.device(replica, prompt);
        let Loads { host, disk } = self.load(replica, prompt, device);
        let local = device + host + disk;
        let mut ready_s = self.now_s;
        if local > device && !self.is_pooled {
            ready_s = self.links.load(self.now_s, replica, self.bytes(host + disk));
        }
        if disk > 0 {
            ready_s = ready_s.max(self.links.read(self.now_s, self.setup.node(replica), self.bytes(disk)));
        }
        let fetched = self.fetch(number, choice, local, views);
        let source = match choice.peer {
            Peer::From(peer) => Some(peer),
            _ => self.source(replica, prompt, fetched.end),
        };
        if let Some(source) = source.filter(|_| !fetched.is_empty()) {
            let bytes = self.bytes(fetched.len());
            let [from, to] = [source, replica].map(|at| self.setup.node(at));
            ready_s = ready_s.max(self.links.fetch(self.now_s, from, to, bytes));
            if let Some(node) = self.nodes.get_mut(from) {
                node.cede(prompt, fetched.clone());
                self.nodes[to].fetched(prompt, fetched.clone());
                self.settle(from);
            }
        }
        let reach = local.max(fetched.end);
        let latency_s = self.latency_s(number);
        let is_delayed = reach > device || latency_s > 0.0;
        let expected_tokens = self.uncached(number, reach);
        let expected_s = self.compute_s(replica, number, reach);
        self.routed[number] = Routed {
            arrived_s,
            router,
            replica,
            expected_tokens,
            expected_s,
            cached_tokens: 0,
            generated: 0,
            after_tool: self.routed[number].after_tool,
            loads: [device..local, fetched],
        };
        if is_delayed {
            self.schedule(ready_s + latency_s, Event::Loaded(number));
        }
        let turn = if self.setup.engine.by_priority { choice.turn } else { 0 };
        let target = &mut self.replicas[replica];
        target.in_flight[router] += 1;
        target.backlog.add(self.now_s, expected_tokens, expected_s);
        target.engine.add(model::Request {
            number: number as u64,
            turn,
            prompt_tokens: request.input_tokens,
            output_tokens: request.output_tokens,
            blocks: request.blocks.clone(),
            loads: is_delayed,
        });
        self.wake(replica);
    }

    /// Blocks that are fetched: those that the index lists, as far as they still exist.
    fn fetch(&self, number: usize, choice: Choice, local: usize, views: &[EngineView]) -> Range<usize> {
        let replica = choice.replica;
        if self.setup.peer_bytes_per_s == 0.0 || choice.peer == Peer::Never || self.is_pooled {
            return local..local;
        }
        let prompt = self.workload.reusable(&self.workload.requests[number]);
        if let Peer::From(peer) = choice.peer {
            let lent = local..self.lent(peer, prompt).min(views[peer].lent_blocks).max(local);
            return if self.beats_computing(replica, lent.clone(), self.setup.peer_bytes_per_s) {
                lent
            } else {
                local..local
            };
        }
        let others = || self.peers(replica);
        let promised = others().map(|other| views[other].lent_blocks).max().unwrap_or(0);
        let reach = others().map(|other| self.lent(other, prompt)).max().unwrap_or(0).min(promised);
        if reach <= local {
            return local..local;
        }
        let fetch_s = self
            .source(replica, prompt, reach)
            .map_or(f64::INFINITY, |from| self.fetched_at(from, replica, self.bytes(reach - local)));
        let wait_s = views[replica].wait_s;
        let with = wait_s.max(fetch_s - self.now_s) + self.compute_s(replica, number, reach);
        let without = wait_s + self.compute_s(replica, number, local);
        if with < without { local..reach } else { local..local }
    }

    /// A replica on each of the other nodes.
    fn peers(&self, of: usize) -> impl Iterator<Item = usize> {
        let own = self.setup.node(of);
        let each = self.setup.node_replicas;
        (0..self.setup.nodes()).filter(move |node| *node != own).map(move |node| node * each)
    }

    /// The replica whose node can send these blocks first.
    fn source(&self, to: usize, prompt: &[u32], reach: usize) -> Option<usize> {
        let when = |other: &usize| self.fetched_at(*other, to, 0.0);
        self.peers(to).filter(|other| self.lent(*other, prompt) >= reach).min_by(|a, b| when(a).total_cmp(&when(b)))
    }

    fn fetched_at(&self, from: usize, to: usize, bytes: f64) -> f64 {
        self.links.fetched_at(self.now_s, self.setup.node(from), self.setup.node(to), bytes)
    }

    /// Number of leading blocks that a replica really has in device memory.
    fn device(&self, replica: usize, prompt: &[u32]) -> usize {
        let engine = &self.replicas[replica].engine;
        prompt.partition_point(|block| engine.contains(block))
    }

    /// Position of a replica's node among those that have host memory.
    fn node(&self, replica: usize) -> usize {
        if self.is_pooled { 0 } else { self.setup.node(replica) }
    }

    /// Loads what a replica's node has of a prompt, after the blocks that its device has.
    fn load(&mut self, replica: usize, prompt: &[u32], device: usize) -> Loads {
        let reads =
            self.setup.disk.is_some_and(|disk| self.beats_computing(replica, device..prompt.len(), disk.bytes_per_s));
        let node = self.node(replica);
        self.nodes.get_mut(node).map_or(Loads::default(), |node| node.load(prompt, device, reads))
    }

    /// Whether a node would load these blocks of a prompt at such a speed, however long that takes.
    fn beats_computing(&self, replica: usize, blocks: Range<usize>, bytes_per_s: f64) -> bool {
        let [cached, tokens] =
            [blocks.start, blocks.len()].map(|count| count as u64 * u64::from(self.workload.block_tokens));
        self.bytes(blocks.len()) / bytes_per_s
            <= self.setup.engine.compute_s(cached, tokens) / self.setup.factor(replica)
    }

    /// Number of leading blocks that can really be fetched from there.
    fn lent(&self, replica: usize, prompt: &[u32]) -> usize {
        match self.nodes.get(self.node(replica)) {
            Some(node) => node.leading(prompt),
            None => self.device(replica, prompt),
        }
    }

    fn bytes(&self, blocks: usize) -> f64 {
        blocks as f64 * f64::from(self.workload.block_tokens) * self.setup.engine.kv_bytes
    }

    fn uncached(&self, number: usize, reach: usize) -> u64 {
        let cached = reach as u64 * u64::from(self.workload.block_tokens);
        u64::from(self.workload.requests[number].input_tokens).saturating_sub(cached).max(1)
    }

    /// Seconds that a replica takes for what is missing after the first `reach` blocks.
    fn compute_s(&self, replica: usize, number: usize, reach: usize) -> f64 {
        let cached = reach as u64 * u64::from(self.workload.block_tokens);
        let Setup { engine, .. } = self.setup;
        (engine.speeds.step_s + engine.compute_s(cached, self.uncached(number, reach))) / self.setup.factor(replica)
    }

    /// The blocks that a request waited for are there.
    fn loaded(&mut self, number: usize) {
        let Routed { replica, loads: [local, fetched], .. } = &self.routed[number];
        let replica = *replica;
        let from = local.start;
        let to = local.end.max(fetched.end);
        // What host memory has need not be computed if it left the device meanwhile.
        let from = if self.nodes.is_empty() || from == to { from } else { 0 };
        self.replicas[replica].engine.loaded(number as u64, from..to);
        self.wake(replica);
    }

    /// Has an engine take in a new request: it begins to work, or ends its current step first.
    fn wake(&mut self, replica: usize) {
        let target = &mut self.replicas[replica];
        if target.engine.is_busy() {
            let Some(seconds) = target.engine.cut(self.now_s - target.began_s) else { return };
            self.expect_end(replica, seconds);
        } else {
            self.begin(replica);
        }
    }

    fn begin(&mut self, replica: usize) {
        let target = &mut self.replicas[replica];
        target.began_s = self.now_s;
        let Some(seconds) = target.engine.begin(Fleet::COUNTED_FIRST) else { return };
        if target.engine.computes_prompts() {
            target.busy_s += seconds;
        }
        self.expect_end(replica, seconds);
    }

    fn expect_end(&mut self, replica: usize, seconds: f64) {
        let target = &mut self.replicas[replica];
        target.version += 1;
        let at = target.began_s + seconds;
        let version = target.version;
        self.schedule(at.max(self.now_s), Event::Ends(replica, version));
    }

    fn ends(&mut self, replica: usize, rule: &mut dyn Rule) {
        let progress = self.replicas[replica].engine.end().to_vec();
        let mut changes = self.replicas[replica].engine.take_changes();
        changes.leaving.reverse();
        self.write_back(replica, &changes.leaving);
        if self.setup.reports {
            self.index.report(self.now_s, replica, BlockPlace::Device, &changes.removed, false);
            self.index.report(self.now_s, replica, BlockPlace::Device, &changes.stored, true);
        }
        for one in progress {
            let number = one.number as usize;
            if let Some(sources) = one.first {
                self.first_token(number, sources, rule);
            }
            let before = self.routed[number].generated;
            let generated = before + one.tokens;
            self.routed[number].generated = generated;
            let is_counted = (before..generated).contains(&Fleet::COUNTED_FIRST)
                || before / Fleet::COUNTED_EVERY < generated / Fleet::COUNTED_EVERY;
            if is_counted && !one.has_ended && self.streamed(number) {
                rule.generated(self.now_s, number, generated);
            }
            if one.has_ended {
                self.answered(number, rule);
            }
        }
        self.begin(replica);
    }

    fn first_token(&mut self, number: usize, sources: model::Sources, rule: &mut dyn Rule) {
        let Routed { arrived_s, router, replica, expected_tokens, expected_s, ref loads, .. } = self.routed[number];
        let request = &self.workload.requests[number];
        let from_peer = loads[1].len().min(sources.loaded);
        self.routed[number].cached_tokens = (sources.device + sources.loaded) as u32 * self.workload.block_tokens;
        if number >= self.workload.warm_up {
            self.run.count(request, self.workload.block_tokens, sources, from_peer);
            self.run.ttft_s.push(self.now_s - arrived_s);
            if self.routed[number].after_tool {
                self.run.after_tool_s.push(self.now_s - arrived_s);
            }
        }
        self.run.work_s = self.now_s;
        self.replicas[replica].backlog.remove(self.now_s, expected_tokens, expected_s);
        self.write_through(replica, &request.blocks);
        if self.streamed(number) {
            self.replicas[replica].streams[router] += 1;
            rule.first_token(self.now_s, number);
        }
    }

    fn write_through(&mut self, replica: usize, prompt: &[u32]) {
        let number = self.node(replica);
        let Some(node) = self.nodes.get_mut(number) else { return };
        node.store(replica % self.setup.node_replicas, prompt);
        self.settle(number);
    }

    fn write_back(&mut self, replica: usize, blocks: &[u32]) {
        let number = self.node(replica);
        let Some(node) = self.nodes.get_mut(number).filter(|_| !blocks.is_empty()) else { return };
        node.write_back(replica % self.setup.node_replicas, blocks);
        self.settle(number);
    }

    /// Lets the disk of a node take what it should, and reports the node's changes.
    fn settle(&mut self, number: usize) {
        let (before, rest) = self.nodes.split_at_mut(number);
        let Some((node, after)) = rest.split_first_mut() else { return };
        node.demote(self.now_s, &|block| before.iter().chain(after.iter()).any(|peer| peer.is_on_disk(block)));
        let changes = node.take_changes();
        if !self.is_pooled {
            for Change { place, block, stored } in changes {
                self.index.report(self.now_s, number, place, &[block], stored);
            }
        }
    }

    fn answered(&mut self, number: usize, rule: &mut dyn Rule) {
        let Routed { arrived_s, router, replica, cached_tokens, .. } = self.routed[number];
        let request = &self.workload.requests[number];
        if number >= self.workload.warm_up {
            self.run.answer_s.push(self.now_s - arrived_s);
        }
        self.replicas[replica].in_flight[router] -= 1;
        self.replicas[replica].streams[router] -= u32::from(self.streamed(number));
        if self.setup.tells_memory {
            rule.cached(number, cached_tokens);
        }
        rule.ended(self.now_s, number, request.output_tokens);
        let node = self.node(replica);
        if rule.expects_next(self.now_s, request)
            && let Some(node) = self.nodes.get_mut(node)
        {
            node.expect(&request.blocks);
        }
        if let Some(next) = request.next {
            self.routed[next].after_tool = request.calls_tool;
            self.schedule(self.now_s + self.workload.requests[next].after_s, Event::Arrives(next));
        }
    }

    fn finish(mut self) -> Run {
        self.run.ttft_s.sort_by(f64::total_cmp);
        self.run.after_tool_s.sort_by(f64::total_cmp);
        self.run.answer_s.sort_by(f64::total_cmp);
        self.run.busy_s = self.replicas.iter().map(|replica| replica.busy_s).collect();
        let arrivals = self.routed.iter().map(|routed| routed.arrived_s);
        let last = arrivals.clone().fold(0.0, f64::max);
        let first = arrivals.fold(last, f64::min);
        self.run.span_s = last - first;
        self.run.work_s -= first;
        self.run.fetched_bytes = self.links.fetched_bytes;
        self.run
    }
}

impl<T> Ord for At<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.at.total_cmp(&self.at).then(other.order.cmp(&self.order))
    }
}

impl<T> PartialOrd for At<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for At<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl<T> Eq for At<T> {}
