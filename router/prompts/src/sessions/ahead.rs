//! When to have the context of waiting sessions loaded: shortly before their tools are done.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::keeper::StoredPrompt;

/// The context of a session that goes on sooner is still in memory: nodes keep what came in the last seconds.
const WAIT_MIN: Duration = Duration::from_secs(16);
/// Maximum number of blocks in all prompts. Their hashes take 32 MiB, and stand for 64 million tokens. Further
/// sessions have their context loaded when they go on.
const BLOCKS_MAX: usize = 1 << 20;

/// Prompts of waiting sessions, by the time at which they are to be loaded.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    due: BTreeMap<(Instant, u64), StoredPrompt>,
    blocks: usize,
}

impl Ahead {
    /// A session waits, and goes on after this time at the earliest. `end`: number of its prompt's end.
    pub(super) fn add(&mut self, now: Instant, after: Duration, end: u64, prompt: &StoredPrompt) {
        let blocks = self.blocks + prompt.blocks.len();
        if after >= WAIT_MIN && blocks <= BLOCKS_MAX {
            // Another session may have the same prompt. One of them is enough.
            let replaced = self.due.insert((now + after, end), prompt.clone());
            self.blocks = blocks - replaced.map_or(0, |prompt| prompt.blocks.len());
        }
    }

    /// Removes the prompts that are to be loaded by now, with the numbers of their ends.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(u64, StoredPrompt)> {
        let mut due = Vec::new();
        while let Some(first) = self.due.first_entry().filter(|first| first.key().0 <= now) {
            let ((_, end), prompt) = first.remove_entry();
            self.blocks -= prompt.blocks.len();
            due.push((end, prompt));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use weft_types::{BlockHash, Contract, Owner};

    use super::*;

    #[test]
    fn contexts_are_loaded_when_their_tools_may_be_done_and_only_so_many() {
        let prompt = |blocks| StoredPrompt {
            node: "n1".parse().unwrap(),
            contract: Contract::default().id(),
            owner: Owner::NOBODY,
            blocks: vec![BlockHash::from_bytes([7; 32]); blocks].into(),
            rule: weft_types::HitRule::default(),
        };
        let now = Instant::now();
        let mut ahead = Ahead::default();
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        ahead.add(now, minutes(2), 1, &prompt(3));
        ahead.add(now, minutes(1), 2, &prompt(BLOCKS_MAX - 3));
        ahead.add(now, minutes(1), 3, &prompt(1));
        ahead.add(now, Duration::from_secs(4), 4, &prompt(0));
        let mut due = |at| ahead.take_due(now + at).into_iter().map(|(end, _)| end).collect::<Vec<_>>();
        assert_eq!([due(minutes(0)), due(minutes(1)), due(minutes(3))], [vec![], vec![2], vec![1]]);
        ahead.add(now, minutes(1), 5, &prompt(BLOCKS_MAX));
        assert_eq!(ahead.take_due(now + minutes(1)).len(), 1, "there is room again");
    }
}
