//! Gives each device one vote. A pod that replaces another has a new name, and often the same GPU. Engines do not say which
//! devices they have, but two that were attached at the same time have different ones, and so have those of two hosts.
//!
//! So a node drops a check if an earlier engine of its own, which may have had the same device, has said the same.

use std::path::Path;

use serde::{Deserialize, Serialize};
use weft_service::files::replace;

use crate::json_file::read_or_default;
use crate::notices::{EngineStart, Match, Mismatch, NoticeSet};

/// Engines that are remembered: 1,024, those of a week with a rollout every two hours.
const ENGINES_MAX: usize = 1024;

const FILE: &str = "engines.json";

/// When this node's engines were attached. The time is the number of attachments so far.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tenures(Vec<Tenure>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Tenure {
    engine: EngineStart,
    first: u64,
    last: u64,
}

impl Tenures {
    /// Without the file, earlier engines count as those of other hosts.
    pub(super) fn read(state_dir: &Path) -> Self {
        read_or_default(&state_dir.join(FILE))
    }

    pub(super) fn write(&self, state_dir: &Path) -> std::io::Result<()> {
        replace(&state_dir.join(FILE), &serde_json::to_vec(self)?, 0o644)
    }

    /// Notes all engines that are attached, after one has come.
    pub(super) fn add(&mut self, attached: Vec<EngineStart>) {
        let now = self.0.last().map_or(0, |tenure| tenure.last.saturating_add(1));
        for engine in attached {
            let known = self.0.iter().position(|tenure| tenure.engine == engine);
            let first = known.map_or(now, |at| self.0.remove(at).first);
            self.0.push(Tenure { engine, first, last: now });
        }
        self.0.drain(..self.0.len().saturating_sub(ENGINES_MAX));
    }

    /// Whether its device may have accused this block, or its writer, already.
    pub(super) fn repeats_mismatch(&self, new: &Mismatch, notices: &NoticeSet) -> bool {
        let is_alike = |old: &&Mismatch| old.block == new.block || (new.writer.is_some() && old.writer == new.writer);
        notices.mismatches.iter().filter(is_alike).any(|old| self.may_share_device(&old.by, &new.by))
    }

    /// Whether its device may have stored or confirmed this block already.
    pub(super) fn repeats_match(&self, new: &Match, notices: &NoticeSet) -> bool {
        let matched = notices.matches.iter().filter(|old| old.block == new.block).map(|old| &old.by);
        let disputed =
            notices.mismatches.iter().filter(|old| old.block.name() == new.block).flat_map(|old| &old.writer);
        let doubted = notices.doubts.iter().filter(|old| old.blocks.contains(&new.block)).map(|old| &old.writer);
        matched.chain(disputed).chain(doubted).any(|engine| self.may_share_device(engine, &new.by))
    }

    /// Equal names have one vote anyway.
    fn may_share_device(&self, one: &EngineStart, other: &EngineStart) -> bool {
        let find = |engine: &EngineStart| self.0.iter().find(|tenure| tenure.engine == *engine);
        let are_apart =
            find(one).zip(find(other)).is_some_and(|(one, other)| one.last < other.first || other.last < one.first);
        are_apart && one.endpoint != other.endpoint
    }
}

#[cfg(test)]
mod tests;
