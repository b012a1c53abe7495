//! What people send to a fleet: kinds of traffic that differ in what is scarce, which is compute, bandwidth, KV memory or
//! places. A good rule is good at all of them.
//!
//! The load is relative to what a fleet can serve in theory, so that fleets with other models and GPUs are equally busy.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::{Engine, Setup, Turn, Workload};

/// Tokens in a block of these workloads: those of weft.
const BLOCK_TOKENS: u32 = 64;

/// Documents that are in use at the same time.
const DOCUMENTS: u64 = 16;

/// What people send to a fleet.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Traffic {
    /// Name in reports.
    pub name: &'static str,
    /// Applications, each with its own system prompt, by their share of the sessions.
    pub applications: &'static [f64],
    /// Tokens of a system prompt.
    pub system_tokens: u32,
    /// Further tokens that some sessions have in common, such as a document, and by how many sessions each is used.
    pub document: Option<(u32, u32)>,
    /// Mean number of tokens that the user adds in each turn.
    pub user_tokens: f64,
    /// One in so many turns adds ten times as much; 0 for none.
    pub long_one_in: u32,
    /// Mean number of tokens of an answer.
    pub answer_tokens: f64,
    /// Their lengths are distributed exponentially, as all other lengths and times are; otherwise, all have the mean.
    pub answers_vary: bool,
    /// Turns of a session.
    pub turns: u32,
    /// Mean time from an answer to the next turn, in seconds.
    pub think_s: f64,
    /// All answers but the last of a session call a tool.
    pub calls_tools: bool,
}

impl Traffic {
    /// All kinds of traffic.
    pub const ALL: [Self; 8] = [
        Self { name: "one system prompt", ..Self::SINGLE },
        Self { name: "three applications", applications: &[0.7, 0.2, 0.1], long_one_in: 10, ..Self::SINGLE },
        Self::CHATS,
        Self {
            name: "agents",
            system_tokens: 8_000,
            turns: 20,
            user_tokens: 800.0,
            answer_tokens: 120.0,
            think_s: 3.0,
            calls_tools: true,
            ..Self::SINGLE
        },
        Self { name: "documents", system_tokens: 200, document: Some((12_000, 8)), ..Self::SINGLE },
        Self { name: "long answers", system_tokens: 200, answer_tokens: 1_200.0, ..Self::SINGLE },
        Self::UNRELATED,
        Self { name: "long system prompt", system_tokens: 6_000, ..Self::SINGLE },
    ];

    pub(crate) const CHATS: Self = Self {
        name: "growing chats",
        turns: 10,
        user_tokens: 150.0,
        answer_tokens: 250.0,
        think_s: 10.0,
        ..Self::SINGLE
    };

    pub(crate) const UNRELATED: Self =
        Self { name: "nothing in common", system_tokens: 0, user_tokens: 1_500.0, ..Self::SINGLE };

    const SINGLE: Self = Self {
        name: "",
        applications: &[1.0],
        system_tokens: 1_500,
        document: None,
        user_tokens: 75.0,
        long_one_in: 0,
        answer_tokens: 150.0,
        answers_vary: true,
        turns: 1,
        think_s: 0.0,
        calls_tools: false,
    };

    /// Requests per second that one engine can serve, if every prefix is cached and its batch is as large as its memory
    /// allows.
    #[must_use]
    pub fn capacity(&self, engine: &Engine) -> f64 {
        let long = if self.long_one_in == 0 { 1.0 } else { 1.0 + 9.0 / f64::from(self.long_one_in) };
        let new = self.user_tokens * long;
        // Half of a session's turns are there already, on average.
        let grown = (new + self.answer_tokens) * f64::from(self.turns - 1) / 2.0;
        let document = self.document.map_or(0.0, |(tokens, _)| f64::from(tokens));
        let context = f64::from(self.system_tokens) + document + grown + new + self.answer_tokens / 2.0;
        let own = grown + new + self.answer_tokens + document / 2.0;
        let batch = (engine.device_tokens as f64 / own).clamp(1.0, f64::from(engine.requests));
        let document_s =
            self.document.map_or(0.0, |(tokens, uses)| engine.compute_s(0, u64::from(tokens)) / f64::from(uses));
        let speeds = &engine.speeds;
        let token_s = speeds.step_s / batch + speeds.request_s + speeds.context_s * context;
        let prompt_s = engine.compute_s(context as u64, (new + self.answer_tokens.min(new)) as u64);
        1.0 / (prompt_s + document_s + self.answer_tokens * token_s)
    }

    /// Requests for this fleet over `span_s` seconds, at this share of what it can serve.
    #[must_use]
    pub fn workload(&self, setup: &Setup, load: f64, span_s: f64, seed: u64) -> Workload {
        let factors: f64 = (0..setup.replicas).map(|replica| setup.factor(replica)).sum();
        let requests_per_s = load * self.capacity(&setup.engine) * factors;
        let sessions_per_s = requests_per_s / f64::from(self.turns);
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        // Sessions that began earlier are under way.
        let before_s = f64::from(self.turns - 1) * (self.think_s + 8.0);
        let mut sessions = Vec::new();
        let mut at_s = -before_s;
        loop {
            at_s += exponential(&mut dice, 1.0 / sessions_per_s);
            if at_s > span_s {
                break;
            }
            let number = sessions.len() as u64;
            sessions.push(self.session(number, at_s, before_s, &mut dice));
        }
        let limit = setup.engine.request_tokens_max(BLOCK_TOKENS);
        let fits = |turn: &Turn| u64::from(turn.input_tokens) + u64::from(turn.output_tokens) <= limit / 2;
        Workload::new(sessions.into_iter().flatten().filter(fits), BLOCK_TOKENS)
    }

    fn session(&self, number: u64, at_s: f64, before_s: f64, dice: &mut ChaCha8Rng) -> Vec<Turn> {
        let mut share: f64 = dice.random();
        let mut application = 0;
        while application + 1 < self.applications.len() && share > self.applications[application] {
            share -= self.applications[application];
            application += 1;
        }
        let document = self.document.map_or((0, 0), |(tokens, uses)| {
            let uses = u64::from(uses);
            (tokens, (number + dice.random_range(0..uses * DOCUMENTS)) / uses)
        });
        let common = self.system_tokens + document.0;
        // A session that began before the run is somewhere in the middle.
        let over = if at_s < 0.0 { (-at_s / before_s * f64::from(self.turns)) as u32 } else { 0 };
        let mut grown = 0;
        let mut turns = Vec::new();
        for turn in 0..self.turns {
            let is_long = self.long_one_in > 0 && dice.random_range(0..self.long_one_in) == 0;
            let new = exponential(dice, self.user_tokens) * if is_long { 10.0 } else { 1.0 };
            grown += new.max(8.0) as u32;
            let input_tokens = common + grown;
            let varied = exponential(dice, self.answer_tokens);
            let output_tokens = if self.answers_vary { varied } else { self.answer_tokens }.max(1.0) as u32;
            let think_s = exponential(dice, self.think_s);
            if turn >= over {
                let name = |block: u32| self.block(number, application as u64, document, block);
                let first = turns.is_empty();
                turns.push(Turn {
                    after_s: if first { at_s.max(dice.random_range(0.0..self.think_s + 1.0)) } else { think_s },
                    session: (self.turns > 1).then_some(number),
                    input_tokens,
                    output_tokens,
                    calls_tool: self.calls_tools && turn + 1 < self.turns,
                    blocks: (0..input_tokens / BLOCK_TOKENS).map(name).collect(),
                });
            }
            grown += output_tokens;
        }
        turns
    }

    /// Name of a block of a session's prompt.
    fn block(&self, session: u64, application: u64, document: (u32, u64), block: u32) -> u64 {
        let end = (block + 1) * BLOCK_TOKENS;
        let (owner, kind) = if end <= self.system_tokens {
            (application, 1)
        } else if end <= self.system_tokens + document.0 {
            (document.1, 2)
        } else {
            (session, 3)
        };
        (owner << 24 | u64::from(block)) << 2 | kind
    }
}

/// An exponentially distributed number with this mean.
fn exponential(dice: &mut ChaCha8Rng, mean: f64) -> f64 {
    -mean * (1.0 - dice.random::<f64>()).ln()
}
