//! Takes in the requests of a log, counts them all, and keeps as many whole conversations as can be simulated.

use std::collections::BTreeMap;

use weft_route_sim::{Conversations, Engine, mix};
use weft_trace::{Entry, SessionId};
use weft_types::BlockSize;

use crate::workload::TOKENS_MAX;

/// Work that a simulation has with a request, in units of that with one of its blocks.
const REQUEST_WORK: u64 = 40;
/// Work of a sample, which takes a second or two. A plan has some dozen simulations. An hour of Mooncake's trace fits.
const WORK_MAX: u64 = 1_000_000;
/// Share of the conversations that stays whenever there are too many.
const KEPT: f64 = 0.9;

/// The requests so far.
#[derive(Debug)]
pub(super) struct Sampler {
    engine: Engine,
    /// Whether the user has chosen the share.
    is_fixed: bool,
    /// Conversations with a lower rank are kept. Ranks are from 0 to 1.
    rank_max: f64,
    conversations: Conversations,
    /// Requests with their conversations.
    pub(super) kept: Vec<(u32, Entry)>,
    work: u64,
    pub(super) totals: Totals,
}

/// Of all requests, also those that are not kept.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) requests: usize,
    pub(super) too_large: u64,
    /// Most tokens that a request may have.
    pub(super) tokens_max: u64,
    pub(super) prompts: Lengths,
    pub(super) outputs: Lengths,
    /// In the file's unit.
    pub(super) earliest: f64,
    pub(super) latest: f64,
    pub(super) has_think_times: bool,
}

/// How often each length occurs. There are at most [`TOKENS_MAX`].
#[derive(Debug, Default)]
pub(super) struct Lengths(BTreeMap<u32, u64>);

/// The earliest requests of a log in any order.
#[derive(Debug)]
pub(super) struct Earliest {
    pub(super) most: usize,
    pub(super) entries: Vec<Entry>,
}

impl Sampler {
    /// `share`: of the conversations, if it does not depend on the length of the log.
    pub(super) fn new(engine: Engine, share: Option<f64>) -> Self {
        Self {
            engine,
            is_fixed: share.is_some(),
            rank_max: share.unwrap_or(1.0),
            conversations: Conversations::default(),
            kept: Vec::new(),
            work: 0,
            totals: Totals { earliest: f64::MAX, ..Totals::default() },
        }
    }

    pub(super) fn add(&mut self, entry: Entry) {
        let Entry { time, row, block_tokens } = &entry;
        let totals = &mut self.totals;
        totals.tokens_max = self.engine.request_tokens_max(simulated_block_tokens(*block_tokens)).min(TOKENS_MAX);
        if row.tokens() > totals.tokens_max {
            totals.too_large += 1;
            return;
        }
        totals.requests += 1;
        totals.prompts.add(row.input_length);
        totals.outputs.add(row.output_length);
        totals.earliest = totals.earliest.min(*time);
        totals.latest = totals.latest.max(*time);
        totals.has_think_times |= row.think_ms > 0;
        let session = row.session_id.as_ref().filter(|_| totals.has_think_times).map(|session| match session {
            SessionId::Number(number) => mix(*number),
            SessionId::Text(text) => text.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte))),
        });
        // Small blocks count as the larger ones that weft makes of them.
        let size = simulated_block_tokens(*block_tokens);
        let join = |names: &[u64]| names.iter().fold(0, |hash, name| mix(hash ^ name));
        let named = &row.hash_ids[..row.hash_ids.len().min((row.input_length / block_tokens) as usize)];
        let joined: Vec<u64>;
        let blocks = if size == *block_tokens {
            named
        } else {
            joined = named.chunks_exact((size / block_tokens) as usize).map(join).collect();
            &joined
        };
        let conversation = self.conversations.add(blocks, ((row.input_length - 1) / size) as usize, session);
        if rank(conversation) <= self.rank_max {
            self.work += work(&entry);
            self.kept.push((conversation, entry));
        }
        while self.work > WORK_MAX && !self.is_fixed && self.shrink() {}
    }

    /// Blocks of all requests that an infinite cache would have provided.
    pub(super) fn reused_blocks(&self) -> u64 {
        self.conversations.reused_blocks()
    }

    /// Drops some conversations. `false` if the last one would have to go: then its later half does.
    fn shrink(&mut self) -> bool {
        let rank_max = self.rank_max * KEPT;
        let has_others = self.kept.iter().any(|(conversation, _)| rank(*conversation) <= rank_max);
        if has_others {
            self.rank_max = rank_max;
            self.kept.retain(|(conversation, _)| rank(*conversation) <= rank_max);
        } else {
            self.kept.truncate(self.kept.len().div_ceil(2));
        }
        self.work = self.kept.iter().map(|(_, entry)| work(entry)).sum();
        has_others
    }
}

/// Tokens in the blocks that are simulated: those of the trace, but no fewer than in weft's own.
pub(super) fn simulated_block_tokens(block_tokens: u32) -> u32 {
    block_tokens * BlockSize::DEFAULT.get().div_ceil(block_tokens)
}

fn rank(conversation: u32) -> f64 {
    mix(conversation.into()) as f64 / u64::MAX as f64
}

fn work(entry: &Entry) -> u64 {
    REQUEST_WORK + entry.row.tokens() / u64::from(simulated_block_tokens(entry.block_tokens))
}

impl Lengths {
    fn add(&mut self, tokens: u32) {
        *self.0.entry(tokens).or_default() += 1;
    }

    pub(super) fn sum(&self) -> u64 {
        self.0.iter().map(|(tokens, times)| u64::from(*tokens) * times).sum()
    }

    /// The length that this share does not exceed.
    pub(super) fn quantile(&self, share: f64) -> u32 {
        let mut left = share * self.0.values().sum::<u64>() as f64;
        let found = self.0.iter().find(|(_, times)| {
            left -= **times as f64;
            left <= 0.0
        });
        found.map_or(0, |(tokens, _)| *tokens)
    }
}

impl Earliest {
    pub(super) fn add(&mut self, entry: Entry) {
        self.entries.push(entry);
        if self.entries.len() / 2 > self.most {
            self.trim();
        }
    }

    pub(super) fn trim(&mut self) {
        self.entries.sort_by(|a, b| a.time.total_cmp(&b.time));
        self.entries.truncate(self.most);
    }
}
