//! Finds the conversations in a log by what its prompts have in common, in one pass and bounded memory.
//!
//! A request belongs to the conversation that brought the last known block of its prompt. The first few that branch off
//! at one block stay together, as the questions about one document do. Behind a prefix that many have, such as a system
//! prompt, each begins a conversation of its own. So a sample of conversations keeps nearly all reuse.

use hashbrown::{HashMap, HashSet};

/// Blocks in each of the two generations that are remembered: 290 MB together, and 40 hours each of Mooncake's trace.
const BLOCKS_MAX: usize = 7_000_000;
/// Requests that may branch off at one block and stay together. In a sample, a prefix with more misses once more than in
/// the whole log, which is a small part of its uses.
const BRANCHES_MAX: u16 = 32;
/// Turns after which a conversation counts as a new one, so that none is too large for a sample.
const TURNS_MAX: u16 = 1024;
/// Most blocks in the sample by which distinct blocks are counted, to 0.2 %.
const COUNTED_MAX: usize = 1 << 19;

/// The conversations so far.
#[derive(Debug, Default)]
pub struct Conversations {
    /// Blocks, and sessions by their ids.
    recent: HashMap<u64, Node>,
    older: HashMap<u64, Node>,
    has_forgotten: bool,
    conversations: u32,
    /// Blocks of all prompts, those that were known, and the last blocks among those that had to be computed anyway.
    blocks: u64,
    known: u64,
    recomputed: u64,
    /// The blocks whose names end in so many zeros.
    counted: HashSet<u64>,
    counted_zeros: u32,
    path: Vec<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Node {
    conversation: u32,
    /// Prompts whose last known block this was.
    branches: u16,
    turns: u16,
}

impl Conversations {
    /// Adds a prompt, and returns the number of its conversation. `blocks`: its full blocks, of which a cache can provide
    /// `reusable`. `session`: an id of turns that wait for each other, and have to stay together.
    pub fn add(&mut self, blocks: &[u64], reusable: usize, session: Option<u64>) -> u32 {
        if self.recent.len() + blocks.len() >= BLOCKS_MAX {
            self.has_forgotten |= !self.older.is_empty();
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
        }
        let mut path = std::mem::take(&mut self.path);
        path.clear();
        for block in blocks {
            path.push(mix(path.last().copied().unwrap_or(1) ^ mix(*block)));
        }
        let last = path.iter().enumerate().rev().find_map(|(at, name)| Some((at, self.branch(*name)?)));
        let known = last.map_or(0, |(at, _)| at + 1);
        let by_session = session.and_then(|session| self.branch(session));
        let before = by_session.or(last.map(|(_, node)| node).filter(|node| node.branches <= BRANCHES_MAX));
        let node = match before.filter(|node| node.turns < TURNS_MAX) {
            Some(Node { conversation, turns, .. }) => Node { conversation, branches: 0, turns: turns + 1 },
            None => {
                self.conversations = self.conversations.wrapping_add(1);
                Node { conversation: self.conversations, branches: 0, turns: 0 }
            }
        };
        self.recent.extend(path[known..].iter().chain(&session).map(|name| (*name, node)));
        self.count(&path[known..]);
        self.blocks += blocks.len() as u64;
        self.known += known as u64;
        self.recomputed += known.saturating_sub(reusable) as u64;
        self.path = path;
        node.conversation
    }

    /// Blocks that an infinite cache would have provided. An estimate if some were forgotten.
    #[must_use]
    pub fn reused_blocks(&self) -> u64 {
        let distinct = (self.counted.len() as u64) << self.counted_zeros;
        let known = if self.has_forgotten { self.blocks.saturating_sub(distinct) } else { self.known };
        known.saturating_sub(self.recomputed)
    }

    /// Counts a branch at a block, if that is known.
    fn branch(&mut self, name: u64) -> Option<Node> {
        let mut node = *self.recent.get(&name).or_else(|| self.older.get(&name))?;
        node.branches = node.branches.saturating_add(1);
        self.recent.insert(name, node);
        Some(node)
    }

    fn count(&mut self, new: &[u64]) {
        self.counted.extend(new.iter().filter(|name| name.trailing_zeros() >= self.counted_zeros));
        if self.counted.len() > COUNTED_MAX {
            self.counted_zeros += 1;
            self.counted.retain(|name| name.trailing_zeros() >= self.counted_zeros);
        }
    }
}

/// A number that looks random: the finaliser of SplitMix64, a bijection.
#[must_use]
pub fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_stay_together_and_a_system_prompt_does_not_join_everybody() {
        let mut all = Conversations::default();
        let mut add = |blocks: &[u64]| all.add(blocks, blocks.len(), None);
        let firsts: Vec<_> = (0..100).map(|chat| add(&[0, 10 + chat])).collect();
        let seconds: Vec<_> = (0..100).map(|chat| add(&[0, 10 + chat, 1])).collect();
        assert_eq!(firsts, seconds);
        assert_eq!(firsts.iter().collect::<HashSet<_>>().len(), 100 - usize::from(BRANCHES_MAX));
        assert_ne!(add(&[]), add(&[]));
        assert_eq!(all.reused_blocks(), 99 + 200);
        assert_eq!(all.add(&[5], 1, Some(7)), all.add(&[6], 1, Some(7)), "a session may begin its prompt anew");
    }

    #[test]
    fn reuse_is_counted_after_its_blocks_were_forgotten() {
        let mut all = Conversations::default();
        for _ in 0..2 {
            for prompt in 0..700 {
                all.add(&[prompt; 1000], 1000, None);
            }
            all.recent.clear();
            all.has_forgotten = true;
        }
        assert!(all.counted_zeros > 0 && all.reused_blocks().abs_diff(700_000) < 7_000, "{}", all.reused_blocks());
    }
}
