//! Workloads: requests with their blocks, ready for replay.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use crate::Engine;

/// One request of a trace.
#[derive(Clone, Debug)]
pub struct Turn {
    /// Time of arrival. In a closed loop, for all but the first turn of a session: delay after the previous answer.
    pub after_s: f64,
    /// Session of the request in a closed loop; `None` if its arrival does not depend on other requests.
    pub session: Option<u64>,
    /// Tokens of the prompt.
    pub input_tokens: u32,
    /// Tokens of the answer.
    pub output_tokens: u32,
    /// The answer calls a tool, whose result is in the session's next prompt.
    pub calls_tool: bool,
    /// Names of the prompt's blocks. Equal ones behind equal blocks are the same block.
    pub blocks: Vec<u64>,
}

/// One request of a workload, whose blocks are numbered from 0.
#[derive(Clone, Debug)]
pub struct Request {
    /// As in [`Turn`].
    pub after_s: f64,
    /// As in [`Turn`].
    pub session: Option<u64>,
    /// Tokens of the prompt.
    pub input_tokens: u32,
    /// Tokens of the answer.
    pub output_tokens: u32,
    /// As in [`Turn`].
    pub calls_tool: bool,
    /// The prompt's full blocks.
    pub blocks: Arc<[u32]>,
    /// Index of the session's next turn.
    pub next: Option<usize>,
    /// Whether no other request comes before it in its session.
    pub first: bool,
}

/// Requests to replay.
#[derive(Clone, Debug)]
pub struct Workload {
    /// In the order of the trace.
    pub requests: Vec<Request>,
    /// Tokens in a block.
    pub block_tokens: u32,
    /// Number of distinct blocks.
    pub blocks: usize,
    /// Leading requests that only fill the caches: their waits and tokens do not count.
    pub warm_up: usize,
}

/// A request that no engine can hold. A real engine refuses it; here it would wait forever, and so would all behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a request has {tokens} tokens, including its answer, more than the {tokens_max} of an engine's device memory: \
     leave it out"
)]
pub struct TooLarge {
    tokens: u64,
    tokens_max: u64,
}

impl Workload {
    /// Creates a workload from a trace in the order of its arrivals.
    pub fn new(turns: impl IntoIterator<Item = Turn>, block_tokens: u32) -> Self {
        /// Stands for the block in front of the first one.
        const NONE: u32 = u32::MAX;
        // A block is known by its name and the block in front of it.
        let mut numbers: HashMap<(u32, u64), u32> = HashMap::new();
        let mut last: HashMap<u64, usize> = HashMap::new();
        let mut requests: Vec<Request> = Vec::new();
        for turn in turns {
            let full = (turn.input_tokens / block_tokens) as usize;
            let mut before = NONE;
            let mut blocks = Vec::new();
            for name in turn.blocks.iter().take(full) {
                let next = u32::try_from(numbers.len()).expect("a trace has fewer than 4 billion blocks");
                before = *numbers.entry((before, *name)).or_insert(next);
                blocks.push(before);
            }
            let before = turn.session.and_then(|session| last.insert(session, requests.len()));
            if let Some(before) = before {
                requests[before].next = Some(requests.len());
            }
            requests.push(Request {
                after_s: turn.after_s,
                session: turn.session,
                input_tokens: turn.input_tokens,
                output_tokens: turn.output_tokens.max(1),
                calls_tool: turn.calls_tool,
                blocks: blocks.into(),
                next: None,
                first: before.is_none(),
            });
        }
        Self { requests, block_tokens, blocks: numbers.len(), warm_up: 0 }
    }

    /// The same requests in blocks of `times` as many tokens.
    #[must_use]
    pub fn coarser(&self, times: u32) -> Self {
        let mut numbers: HashMap<u32, u32> = HashMap::new();
        let times = times.max(1);
        let mut request = |request: &Request| {
            // A block stands for everything before it, too.
            let mut blocks = Vec::new();
            for end in request.blocks.iter().skip(times as usize - 1).step_by(times as usize) {
                let next = u32::try_from(numbers.len()).expect("there were more blocks before");
                blocks.push(*numbers.entry(*end).or_insert(next));
            }
            Request { blocks: blocks.into(), ..request.clone() }
        };
        let requests = self.requests.iter().map(&mut request).collect();
        Self { requests, block_tokens: self.block_tokens * times, blocks: numbers.len(), warm_up: self.warm_up }
    }

    /// The same requests, if this share of each prompt was the same in all of them.
    #[must_use]
    pub fn with_common(&self, share: f64) -> Self {
        /// Small blocks, so that short prompts have some, too.
        const BLOCK_TOKENS: u32 = 64;
        let request = |request: &Request| {
            let blocks = (0..(share * f64::from(request.input_tokens / BLOCK_TOKENS)).round() as u32).collect();
            Request { blocks, ..request.clone() }
        };
        let requests: Vec<_> = self.requests.iter().map(request).collect();
        let blocks = requests.iter().map(|request| request.blocks.len()).max().unwrap_or(0);
        Self { requests, block_tokens: BLOCK_TOKENS, blocks, warm_up: self.warm_up }
    }

    /// Checks that an engine can hold each of the requests.
    pub(crate) fn check(&self, engine: &Engine) -> Result<(), TooLarge> {
        let tokens_max = engine.request_tokens_max(self.block_tokens);
        let tokens = |request: &Request| u64::from(request.input_tokens) + u64::from(request.output_tokens);
        match self.requests.iter().map(tokens).find(|tokens| *tokens > tokens_max) {
            Some(tokens) => Err(TooLarge { tokens, tokens_max }),
            None => Ok(()),
        }
    }

    /// Blocks of a prompt that a cache can provide. The last token is always computed.
    #[must_use]
    pub fn reusable<'a>(&self, request: &'a Request) -> &'a [u32] {
        let most = (request.input_tokens.saturating_sub(1) / self.block_tokens) as usize;
        &request.blocks[..request.blocks.len().min(most)]
    }

    /// Hit rate of an infinite cache: the share of prompt tokens that need not be computed.
    #[must_use]
    pub fn bound(&self) -> f64 {
        let mut seen: HashSet<u32> = HashSet::new();
        let mut hit = 0;
        let mut all = 0;
        for (number, request) in self.requests.iter().enumerate() {
            if number >= self.warm_up {
                let leading = self.reusable(request).iter().take_while(|block| seen.contains(*block)).count() as u64;
                hit += leading * u64::from(self.block_tokens);
                all += u64::from(request.input_tokens);
            }
            seen.extend(request.blocks.iter());
        }
        hit as f64 / f64::max(all as f64, 1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_known_by_its_name_and_those_before_it() {
        let turn = |blocks: &[u64]| Turn {
            after_s: 0.0,
            session: None,
            input_tokens: 10 * blocks.len() as u32 + 1,
            output_tokens: 1,
            calls_tool: false,
            blocks: blocks.to_vec(),
        };
        let workload = Workload::new([turn(&[1, 2, 3, 4, 5]), turn(&[1, 2, 3, 9]), turn(&[7, 2])], 10);
        let blocks = |workload: &Workload| workload.requests.iter().map(|it| it.blocks.to_vec()).collect::<Vec<_>>();
        assert_eq!(blocks(&workload), [vec![0, 1, 2, 3, 4], vec![0, 1, 2, 5], vec![6, 7]]);
        let coarser = workload.coarser(2);
        assert_eq!((coarser.block_tokens, coarser.blocks), (20, 4));
        assert_eq!(blocks(&coarser), [vec![0, 1], vec![0, 2], vec![3]]);
    }
}
