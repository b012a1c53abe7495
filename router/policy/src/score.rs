//! The cost of a request at one engine: a pure function of the request, the engine's record and the weights.
//!
//! Times are predicted first. Costs are these times, weighted by how many people wait for them:
//!
//! ```text
//! compute = computed tokens · (1 + context / 32,768) / prefill rate + time to load the adapter
//! TTFT    = max(next step + queue + room, fetch) + TPOT + compute
//! decode  = output tokens · (TPOT + prompt tokens · TPOT per context token)
//!
//! cost    = w · TTFT                                     ttft      w = 8 + least decode / least TTFT, at most 108
//!         + decode                                       decode
//!         + (in flight + 1) · compute                    stall     running responses pause for the prefill,
//!           + in flight · its own part of decode                   and each step reads the prompt
//!         + 16 · queued prompts · compute                queue     a queue that has formed grows
//!         + (64 · min(1, KV demand)⁴ + 2) · compute      eviction  new tokens evict contexts that are still needed;
//!                                                                  no 2 for unused memory, or the session's engine
//!         + 256 · least batch usage² · compute           limit     a prefill keeps the batch full for longer,
//!           + w · batch limit risk · decode                        and a limit may be unknown
//!         + copy pressure · time for the copied tokens   copies    a session that moves takes room at two nodes
//!         - f / (f + 1) · the prefix's part of the above shared    f later requests need not compute it there
//! ```
//! Of what is not in device memory, the engine computes, loads from its node or fetches from a peer whatever costs least.
//! But a node loads nothing that is computed sooner, however busy the engine is.

use serde::Serialize;

use crate::{EngineEstimate, Overlap, Priors, Source};

/// How much each term counts. `weft bench fleet --without TERM` shows what it earns.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Weights {
    /// A second until the first token, when nobody can read yet, counts as so many of decoding.
    pub ttft: f64,
    /// Most that is added to the weight of TTFT beside long responses. So a TTFT that is 10 % longer costs about as much as
    /// a decode time that is 10 % longer, and a chat does not leave its context for a slightly faster decode.
    pub ttft_extra_max: f64,
    /// The request's own decode time.
    pub decode: f64,
    /// The time by which it delays the running responses.
    pub stall: f64,
    /// For each queued prompt, two more are likely to queue behind this one, and their TTFT counts eight times.
    pub queue: f64,
    /// A second of prefill into a KV memory that is full.
    pub eviction: f64,
    /// A second of prefill that evicts only what no request uses: enough to prefer memory that was never used.
    pub cache_eviction: f64,
    /// A second of prefill while all batches are full: no response there ends meanwhile, and all queued requests wait.
    pub full_batch: f64,
    /// An expected wait at an unknown batch limit, relative to a wait that is sure.
    pub unknown_limit: f64,
    /// Tokens that are copied to a second node.
    pub copies: f64,
    /// The discount for a prefix that later requests will have, too.
    pub shared: f64,
}

impl Weights {
    /// The weights of a router.
    pub const DEFAULT: Self = Self {
        ttft: 8.0,
        ttft_extra_max: 100.0,
        decode: 1.0,
        stall: 1.0,
        queue: 16.0,
        eviction: 64.0,
        cache_eviction: 2.0,
        full_batch: 256.0,
        unknown_limit: 1.0,
        copies: 1.0,
        shared: 1.0,
    };

    /// The default weights without each term, by its name. Without `ttft`, its seconds count like those of decoding.
    pub const WITHOUT: [(&'static str, Self); 8] = [
        ("ttft", Self { ttft: 1.0, ttft_extra_max: 0.0, ..Self::DEFAULT }),
        ("decode", Self { decode: 0.0, ..Self::DEFAULT }),
        ("stall", Self { stall: 0.0, ..Self::DEFAULT }),
        ("queue", Self { queue: 0.0, ..Self::DEFAULT }),
        ("eviction", Self { eviction: 0.0, cache_eviction: 0.0, ..Self::DEFAULT }),
        ("limit", Self { full_batch: 0.0, unknown_limit: 0.0, ..Self::DEFAULT }),
        ("copies", Self { copies: 0.0, ..Self::DEFAULT }),
        ("shared", Self { shared: 0.0, ..Self::DEFAULT }),
    ];
}

/// What is expected of a request, whichever engine it goes to.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct ScoringContext {
    /// Tokens of the prompt.
    pub prompt_tokens: u32,
    /// Expected tokens of the response.
    pub output_tokens: f64,
    /// Weight of a second of TTFT: w in the formula.
    pub ttft_weight: f64,
    /// Leading tokens that the prompt has in common with a request in flight, at any engine.
    pub prefix_tokens: u32,
    /// Later requests with that prefix that an engine can expect: f in the formula.
    pub followers: f64,
    /// Queued prompts in a second of a queue, over all engines. Each queue counts by its time, so that one of a few long
    /// prompts counts like one of many short ones.
    pub queued_per_second: f64,
    /// Least share of its batch limit that any engine would have taken with the request; at most 1, and 0 if one is unknown.
    pub batch_usage: f64,
}

/// What one engine and its node have for a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PrefixMatch {
    pub(crate) overlap: Overlap,
    /// Tokens that a router without nodes would expect on the device. Nodes may show that fewer are left.
    pub(crate) guessed_tokens: u32,
    /// Leading tokens that the prompt has in common with a request there.
    pub(crate) shared_tokens: u32,
    /// Tokens for which the prompt needs further KV memory, as the engine counts them.
    pub(crate) added_kv_tokens: f64,
    /// Whether the prompt takes the place of cached tokens. It does not count for a session's own engine, which may have
    /// more of it than the router knows.
    pub(crate) evicts: bool,
    /// Seconds to load the request's adapter, times the likelihood that it has to be loaded.
    pub(crate) adapter_seconds: f64,
    /// Seconds until both links of the best fetch are free.
    pub(crate) link_seconds: f64,
}

/// The predictions for a request at one engine, with its cheapest source.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct Terms {
    /// The source that costs least.
    pub source: Source,
    /// Tokens that are loaded from the node's tiers.
    pub local_tokens: u32,
    /// Tokens that are fetched from a peer.
    pub peer_tokens: u32,
    /// Tokens that are computed. At least 1: an engine always computes the last token, whatever it has cached.
    pub computed_tokens: u32,
    /// Share of the KV memory that is needed by the request's turn, with its own prompt; 0 if its size is unknown.
    pub kv_demand: f64,
    /// Seconds until the engine's next step, until the queued prompts are computed, and until there is room.
    pub wait_seconds: f64,
    /// Seconds of these until there is room: in the batch, and in KV memory.
    pub room_seconds: f64,
    /// Seconds until the loads are done, including the queues of both links.
    pub fetch_seconds: f64,
    /// Seconds to load the adapter, times the likelihood that it has to be loaded.
    pub adapter_seconds: f64,
    /// Seconds for the adapter and the computed tokens.
    pub compute_seconds: f64,
    /// Seconds of the request's own prefill: those, and a step.
    pub prefill_seconds: f64,
    /// Seconds from the first token to the last.
    pub decode_seconds: f64,
    /// The weighted terms.
    pub costs: Costs,
    /// Their sum.
    pub cost_seconds: f64,
    /// What that would be if there were no nodes.
    #[serde(skip)]
    pub cost_without_nodes_seconds: f64,
}

/// The terms of a cost, in weighted seconds: none of them is a predicted time.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct Costs {
    /// The request's wait for its first token.
    pub ttft: f64,
    /// Its wait for the rest.
    pub decode: f64,
    /// What it adds to the responses that run there.
    pub stall: f64,
    /// What it adds to the TTFT of requests that will queue behind it.
    pub queue: f64,
    /// Contexts that its prefill evicts.
    pub eviction: f64,
    /// What it adds to the wait for full batches, and the risk of a batch limit that is not known yet.
    pub limit: f64,
    /// Room that copies of its blocks take in the node's tiers.
    pub copies: f64,
    /// The part of the cost that later requests with the same prefix bear; zero or negative.
    pub shared: f64,
}

impl Terms {
    /// Predicted time to first token.
    #[must_use]
    pub fn ttft_seconds(&self) -> f64 {
        self.wait_seconds.max(self.fetch_seconds) + self.prefill_seconds
    }
}

impl Costs {
    fn sum(&self) -> f64 {
        self.ttft + self.decode + self.stall + self.queue + self.eviction + self.limit + self.copies + self.shared
    }
}

impl ScoringContext {
    /// The context of a request at these engines. `followers`: requests that the whole fleet can expect with a prefix of
    /// so many tokens.
    pub(crate) fn new<'e>(
        prompt_tokens: u32,
        output_tokens: f64,
        engines: impl Iterator<Item = (&'e EngineEstimate, &'e PrefixMatch)> + Clone,
        followers: impl FnOnce(u32) -> f64,
        weights: &Weights,
    ) -> Self {
        let mut least_ttft = f64::INFINITY;
        let mut least_tpot = f64::INFINITY;
        let mut prefix_tokens = 0;
        let mut queued = 0.0;
        let mut queue_seconds = 0.0;
        let mut batch_usage: f64 = 1.0;
        for (engine, prefix) in engines.clone() {
            let uncached = f64::from(prompt_tokens.saturating_sub(prefix.overlap.device_tokens));
            let wait = engine.queue_seconds + Room::of(engine, prefix, output_tokens).seconds;
            least_ttft = least_ttft.min(wait + engine.tpot_seconds + uncached / engine.prefill_tokens_per_second);
            least_tpot = least_tpot.min(engine.tpot_seconds);
            prefix_tokens = prefix_tokens.max(prefix.shared_tokens);
            queued += f64::from(engine.queued);
            queue_seconds += engine.queue_seconds;
            let usage = |limit| (f64::from(engine.in_flight()) + 1.0) / f64::from(limit);
            batch_usage = batch_usage.min(engine.batch_limit.map_or(0.0, usage));
        }
        // Idle engines do not count: if all have to compute the prefix, the sooner the better.
        let busy = engines.filter(|(engine, _)| engine.in_flight() > 0);
        let holders = busy.clone().filter(|(_, prefix)| prefix.shared_tokens == prefix_tokens).count() as f64;
        let busy = busy.count().max(1) as f64;
        // A system prompt is in use wherever anything runs. A document is at a few engines, and should stay there.
        let spread = (holders / busy).powi(3);
        Self {
            prompt_tokens,
            output_tokens,
            ttft_weight: weights.ttft + (output_tokens * least_tpot / least_ttft.max(1e-3)).min(weights.ttft_extra_max),
            prefix_tokens,
            followers: spread * followers(prefix_tokens) / busy,
            queued_per_second: if queue_seconds > 0.0 { queued / queue_seconds } else { 0.0 },
            batch_usage,
        }
    }
}

/// How full an engine would be with a request.
#[derive(Clone, Copy)]
struct Room {
    /// As in [`Terms`].
    kv_demand: f64,
    /// Time until enough responses have ended for the request to run.
    seconds: f64,
}

impl Room {
    fn of(engine: &EngineEstimate, prefix: &PrefixMatch, output_tokens: f64) -> Self {
        let capacity = engine.kv_capacity_tokens.unwrap_or(f64::INFINITY);
        let tokens = engine.kv_tokens + prefix.added_kv_tokens;
        let running = f64::from(engine.running.max(1));
        let ahead = f64::from(engine.in_flight().max(1));
        let freed_by_each = engine.kv_tokens_per_request.unwrap_or(prefix.added_kv_tokens) + output_tokens;
        let for_the_batch =
            engine.batch_limit.map_or(0.0, |limit| f64::from(engine.in_flight()) + 1.0 - f64::from(limit));
        let ends = for_the_batch.max((tokens - capacity) / freed_by_each.max(1.0)).max(0.0);
        // The queued responses grow to their whole length before the request has its turn.
        let kv_demand = (tokens + (ahead - running) * output_tokens) / capacity;
        let responses = (ends / running.max(ahead - ends)).max(kv_demand - 1.0);
        Self { kv_demand, seconds: responses * output_tokens * engine.tpot_seconds }
    }
}

/// The terms of the cheapest source for this engine.
pub(crate) fn score(
    request: &ScoringContext,
    engine: &EngineEstimate,
    prefix: &PrefixMatch,
    weights: &Weights,
    priors: &Priors,
) -> Terms {
    let room = Room::of(engine, prefix, request.output_tokens);
    let with = |source| {
        let terms = predict(request, engine, prefix, room, source, priors);
        let costs = weigh(request, engine, prefix, &terms, weights, priors);
        Terms { costs, cost_seconds: costs.sum(), cost_without_nodes_seconds: costs.sum() - costs.copies, ..terms }
    };
    let [nothing, loads @ ..] = Source::ALL;
    let Overlap { device_tokens, local_tokens, peer_tokens } = prefix.overlap;
    // At most engines there is nothing to load.
    if local_tokens.max(peer_tokens) <= device_tokens {
        return with(nothing);
    }
    let mut best = with(nothing);
    let mut without = best;
    for next in loads.into_iter().map(with) {
        let load_seconds = match next.source {
            Source::Peer => f64::from(next.peer_tokens) / engine.peer_tokens_per_second,
            _ => f64::from(next.local_tokens) / engine.local_tokens_per_second,
        };
        if load_seconds <= without.compute_seconds - next.compute_seconds && next.cost_seconds < best.cost_seconds {
            best = Terms { cost_without_nodes_seconds: best.cost_without_nodes_seconds, ..next };
        }
        without = next;
    }
    best
}

fn predict(
    request: &ScoringContext,
    engine: &EngineEstimate,
    prefix: &PrefixMatch,
    room: Room,
    source: Source,
    priors: &Priors,
) -> Terms {
    let tokens = request.prompt_tokens;
    // The last token is always computed, even if it is cached.
    let device = prefix.overlap.device_tokens.min(tokens.saturating_sub(1));
    let local = prefix.overlap.local_tokens.clamp(device, tokens.max(device));
    let peer = prefix.overlap.peer_tokens.clamp(local, tokens.max(local));
    let local_tokens = if source == Source::Nothing { 0 } else { local - device };
    let peer_tokens = if source == Source::Peer { peer - local } else { 0 };
    let computed_tokens = tokens.saturating_sub(device + local_tokens + peer_tokens).max(1);
    let load = |tokens: u32, queue_seconds: f64, tokens_per_second: f64| match tokens {
        0 => 0.0,
        tokens => queue_seconds + priors.load_start_ms / 1e3 + f64::from(tokens) / tokens_per_second,
    };
    let local_seconds = load(local_tokens, 0.0, engine.local_tokens_per_second);
    let peer_seconds = load(peer_tokens, prefix.link_seconds, engine.peer_tokens_per_second);
    let work = f64::from(priors.work(tokens, computed_tokens));
    let compute_seconds = prefix.adapter_seconds + work / engine.prefill_tokens_per_second;
    let tpot_seconds = engine.tpot_seconds + f64::from(tokens) * engine.tpot_seconds_per_context_token;
    Terms {
        source,
        local_tokens,
        peer_tokens,
        computed_tokens,
        kv_demand: room.kv_demand,
        wait_seconds: engine.next_step_seconds + engine.queue_seconds + room.seconds,
        room_seconds: room.seconds,
        // The two loads use different links, so they run at the same time.
        fetch_seconds: local_seconds.max(peer_seconds),
        adapter_seconds: prefix.adapter_seconds,
        compute_seconds,
        prefill_seconds: engine.tpot_seconds + compute_seconds,
        decode_seconds: request.output_tokens * tpot_seconds,
        ..Terms::default()
    }
}

fn weigh(
    request: &ScoringContext,
    engine: &EngineEstimate,
    prefix: &PrefixMatch,
    terms: &Terms,
    weights: &Weights,
    priors: &Priors,
) -> Costs {
    let ScoringContext { prompt_tokens, output_tokens, ttft_weight, prefix_tokens, followers, .. } = *request;
    let in_flight = f64::from(engine.in_flight());
    let seconds_for = |work: u32| f64::from(work) / engine.prefill_tokens_per_second;
    // One more request is counted for those that come while the prompt is computed.
    let stalled = weights.stall * (in_flight + 1.0);
    let queued = weights.queue * request.queued_per_second * engine.queue_seconds;
    let reading_seconds = output_tokens * f64::from(prompt_tokens) * engine.tpot_seconds_per_context_token;
    let cached = prompt_tokens.saturating_sub(terms.computed_tokens);
    let prefix_seconds = seconds_for(priors.work(prefix_tokens, prefix_tokens.saturating_sub(cached)));
    // Once the memory is full, each new token evicts one, however many wait. If the demand counted beyond that, sessions
    // would move between overloaded engines.
    let cache_eviction = if prefix.evicts { weights.cache_eviction } else { 0.0 };
    let eviction = weights.eviction * terms.kv_demand.min(1.0).powi(4) + cache_eviction;
    Costs {
        ttft: ttft_weight * terms.ttft_seconds(),
        decode: weights.decode * terms.decode_seconds,
        stall: stalled * terms.compute_seconds + weights.stall * in_flight * reading_seconds,
        queue: queued * terms.compute_seconds,
        eviction: eviction * terms.compute_seconds,
        limit: weights.full_batch * request.batch_usage.powi(2) * terms.compute_seconds
            + weights.unknown_limit * ttft_weight * engine.batch_limit_risk * terms.decode_seconds,
        copies: weights.copies * engine.copy_pressure * seconds_for(prefix.overlap.copied_tokens()),
        shared: 0.0
            - weights.shared * followers / (followers + 1.0) * (ttft_weight + stalled + queued) * prefix_seconds,
    }
}

#[cfg(test)]
mod tests;
