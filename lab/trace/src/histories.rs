//! Makes blocks of prompts whose text a log does not have, from the request that each continues: the one that its
//! `previous_response_id` names, or the last one of its session.

use std::sync::Arc;

use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::prompt::BLOCK_TOKENS;

/// Memory of each of the two generations.
const BYTES_MAX: usize = 96 << 20;
/// Longer prompts get no further blocks: no context holds them.
const BLOCKS_MAX: usize = 1 << 18;

/// What leads to an earlier prompt, by a hash of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Link {
    Response(u64),
    Session(u64),
    /// The session's prompt before a shorter one, such as a subagent's.
    Interrupted(u64),
}

/// The blocks of a prompt. Its size does not grow while a conversation only appends.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The first blocks, which were made from text.
    known: Arc<[u64]>,
    /// The others: the first block of each run, and the seed of its ids.
    runs: Vec<(usize, u64)>,
    /// Whether another prompt has continued the last run.
    is_continued: bool,
    pub(crate) tokens: u32,
    pub(crate) output_tokens: u32,
    /// Fingerprint of its tools and instructions.
    pub(crate) head: u64,
}

impl History {
    pub(crate) fn of(blocks: &[u64]) -> Self {
        Self { known: blocks.into(), tokens: blocks.len() as u32 * BLOCK_TOKENS, ..Self::default() }
    }

    pub(crate) fn blocks(&self) -> Vec<u64> {
        let mut blocks = self.known.to_vec();
        let ends = self.runs.iter().skip(1).map(|(first, _)| *first).chain([full_blocks(self.tokens)]);
        for (&(first, seed), end) in self.runs.iter().zip(ends) {
            blocks.truncate(first);
            blocks.extend((first..end).map(|block| xxh3_64_with_seed(&block.to_le_bytes(), seed)));
        }
        blocks
    }
}

/// The latest prompts of a log.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    recent: HashMap<Link, History>,
    older: HashMap<Link, History>,
    recent_bytes: usize,
    runs: u64,
}

impl Histories {
    pub(crate) fn insert(&mut self, link: Link, history: History) {
        if self.recent_bytes > BYTES_MAX {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        let bytes = |it: &History| 2 * size_of::<(Link, History)>() + size_of_val(&*it.known) + size_of_val(&*it.runs);
        self.recent_bytes += bytes(&history);
        self.recent_bytes -= self.recent.insert(link, history).as_ref().map_or(0, bytes);
    }

    /// The prompt to go on from. Whoever asks for it next gets a branch.
    pub(crate) fn claim(&mut self, link: Link) -> Option<History> {
        let history = self.recent.get_mut(&link).or_else(|| self.older.get_mut(&link))?;
        let claimed = history.clone();
        history.is_continued = true;
        Some(claimed)
    }

    /// A prompt of so many `tokens`, of which the first `common` ones are those of an earlier one.
    pub(crate) fn after(&mut self, mut earlier: History, common: u32, tokens: u32) -> History {
        let common = common.min(earlier.tokens).min(tokens);
        if earlier.is_continued || earlier.runs.is_empty() || common < earlier.tokens {
            let first = full_blocks(common).min(if earlier.runs.is_empty() { earlier.known.len() } else { BLOCKS_MAX });
            earlier.runs.retain(|(begin, _)| *begin < first);
            self.runs += 1;
            earlier.runs.push((first, self.runs));
        }
        History { tokens, is_continued: false, ..earlier }
    }

    /// The next prompt of a session, and whether it is a later one. A longer prompt is taken to append, even if little of
    /// it was `cached`: to save that is what a larger cache is for. A shorter one keeps what was cached.
    pub(crate) fn in_session(&mut self, session: u64, tokens: u32, cached: u32) -> (History, bool) {
        let Some(last) = self.claim(Link::Session(session)) else {
            return (self.after(History::default(), 0, tokens), false);
        };
        let is_resumed = cached > last.tokens.saturating_add(last.output_tokens);
        let resumed = is_resumed.then(|| self.claim(Link::Interrupted(session))).flatten();
        if let Some(resumed) = resumed.filter(|resumed| resumed.tokens > last.tokens) {
            return (self.after(resumed, cached, tokens), true);
        }
        if tokens > last.tokens {
            return (self.after(last, tokens, tokens), true);
        }
        self.insert(Link::Interrupted(session), History { is_continued: true, ..last.clone() });
        (self.after(last, cached, tokens), true)
    }
}

fn full_blocks(tokens: u32) -> usize {
    ((tokens / BLOCK_TOKENS) as usize).min(BLOCKS_MAX)
}
