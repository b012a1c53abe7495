//! Which node knows a conversation, in some 12 bytes for each. A *cue* is the id of its end, or of one of a few of its chunks.
//!
//! A wrong cue costs a question to a node, and a lost one a worse choice of engine. So the table only has some bits of each, and
//! drops the oldest of a full line.

use std::iter::{once, successors};

use serde::{Deserialize, Serialize};
use weft_types::{Conversation, FollowRequest, NodeId, control_message, methods};
use xxhash_rust::xxh3::xxh3_64;

use crate::table::STRIDE;

/// Cues in a line of the processor's cache.
const LINE: usize = 16;
/// The bits of a slot that name a node. With the other 22, one lookup in 260,000 finds a wrong cue in a full table.
const NODE_MASK: u32 = (1 << 10) - 1;

methods! {
    /// The cues of all conversations of a node, unless it sends them whole to a router that follows it. For routers. Releases
    /// before 0.2.0 refuse it.
    pub AskCues = 111, "cues": FollowRequest => CueList;
}

/// Some cues of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CueList(pub Vec<u64>);

control_message!(CueList);

/// A short name of a node. In a large cluster, several nodes have the same one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeNumber(u32);

impl NodeNumber {
    /// That of this node.
    #[must_use]
    pub fn of(node: &NodeId) -> Self {
        Self(xxh3_64(node.name().as_str().as_bytes()) as u32 & NODE_MASK)
    }
}

/// A table of cues. It takes no memory until it gets one.
#[derive(Debug)]
pub struct Cues {
    /// In each line, the latest first. 0 is no cue.
    lines: Vec<[u32; LINE]>,
    lines_max: usize,
}

impl Cues {
    /// An empty table of at most this size.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { lines: Vec::new(), lines_max: (bytes / size_of::<[u32; LINE]>()).max(1) }
    }

    /// Memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of_val(&*self.lines)
    }

    /// Notes that a node knows where a cue leads.
    pub fn add(&mut self, cue: u64, node: NodeNumber) {
        if self.lines.is_empty() {
            self.lines = vec![[0; LINE]; self.lines_max];
        }
        let (line, tag) = self.place(cue);
        let line = &mut self.lines[line];
        let with = |tag| line.iter().position(|slot| slot & !NODE_MASK == tag);
        let replaced = with(tag).or_else(|| with(0)).unwrap_or(LINE - 1);
        line.copy_within(..replaced, 1);
        line[0] = tag | node.0;
    }

    /// The node that knows where a cue leads.
    #[must_use]
    pub fn get(&self, cue: u64) -> Option<NodeNumber> {
        let (line, tag) = self.place(cue);
        let slot = self.lines.get(line)?.iter().find(|slot| *slot & !NODE_MASK == tag)?;
        Some(NodeNumber(slot & NODE_MASK))
    }

    fn place(&self, cue: u64) -> (usize, u32) {
        ((cue >> 32) as usize % self.lines_max, (cue as u32 & !NODE_MASK).max(NODE_MASK + 1))
    }
}

/// The cues of a conversation. Those of chunks are at growing distances from its end, so that a prompt which leaves it anywhere
/// is likely to pass one. They are at round positions, so that a common prefix has few.
pub(crate) fn of(key: u64, end: u64, chunks: &[u64]) -> Vec<u64> {
    let steps = successors(Some(STRIDE), |step| step.checked_mul(4));
    let passed = steps.map_while(|step| (chunks.len().checked_sub(step / 2)? / step * step).checked_sub(1));
    let mut cues: Vec<_> =
        once(end).chain(passed.map(|at| chunks[at])).map(|one| Conversation::id_of(key, one)).collect();
    cues.dedup();
    cues
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A 1,024th of 32 hosts with 21 million blocks each, in prompts of 85, and of a router's default memory for cues.
    #[test]
    fn the_default_memory_leads_to_nearly_all_conversations_of_32_full_hosts() {
        let cues_of = |number: u64| {
            let chunks: Vec<_> = (0..45 + number % 81).map(|at| xxh3_64(&(number << 8 | at).to_le_bytes())).collect();
            of(7, xxh3_64(&(!number).to_le_bytes()), &chunks)
        };
        let conversations = 32 * 21_000_000 / 85 / 1024;
        let node = |number: u64| NodeNumber(number as u32 % 32);
        let mut cues = Cues::new(128 << 10);
        assert_eq!((cues.bytes(), cues.get(0)), (0, None));
        for number in 0..conversations {
            for cue in cues_of(number) {
                cues.add(cue, node(number));
            }
        }
        let lead = |number: u64| cues_of(number).into_iter().find_map(|cue| cues.get(cue));
        let found = (0..conversations).filter(|number| lead(*number) == Some(node(*number))).count() as u64;
        assert!(found * 1000 >= conversations * 999, "{found} of {conversations}");
        assert!((conversations..2 * conversations).filter_map(lead).count() <= 1);
    }
}
