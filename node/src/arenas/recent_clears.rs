//! The last clears of host memory, for engines that were not attached then. An engine that returns brings blocks along:
//! in the memory that it has kept from an earlier daemon, and those that it backs.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_types::EndpointId;

use crate::selection::Selection;

/// Most clears, and most keys in all of them: some 35 MiB.
const CLEARS_MAX: usize = 256;
const KEYS_MAX: usize = 1 << 20;

/// Engines whose last detachment is remembered: as many as can be attached.
const ENGINES_MAX: usize = 256;

/// An engine may not have heard of a clear that began so long before its session ended.
const UNHEARD_FOR: Duration = Duration::from_secs(10);

/// Those since the daemon's start, less the oldest.
#[derive(Debug, Default)]
pub(crate) struct RecentClears {
    /// The oldest first.
    clears: VecDeque<(Instant, Selection)>,
    /// When the last one began that is no longer here.
    forgotten: Option<Instant>,
    detached: VecDeque<(EndpointId, Instant)>,
}

impl RecentClears {
    pub(super) fn add(&mut self, selection: Selection, now: Instant) {
        self.clears.push_back((now, selection));
        while self.clears.len() > CLEARS_MAX || self.clears.iter().map(|(_, one)| one.keys()).sum::<usize>() > KEYS_MAX
        {
            self.forgotten = self.clears.pop_front().map(|(at, _)| at);
        }
    }

    /// Notes that an engine's session has ended.
    pub(crate) fn detach(&mut self, engine: EndpointId, now: Instant) {
        self.detached.retain(|(other, _)| *other != engine);
        self.detached.truncate(ENGINES_MAX - 1);
        self.detached.push_front((engine, now));
    }

    /// Those since the daemon's start; `None` if some are forgotten.
    pub(super) fn all(&self) -> Option<Vec<Selection>> {
        self.matching(|_| true)
    }

    /// Those that an engine may have missed. If some of them are forgotten, one of all blocks.
    pub(crate) fn missed_by(&self, engine: &EndpointId) -> Vec<Selection> {
        let detached = self.detached.iter().find(|(other, _)| other == engine);
        let is_missed = |at: Instant| detached.is_none_or(|(_, left)| at + UNHEARD_FOR > *left);
        self.matching(is_missed).unwrap_or_else(|| vec![Selection::default()])
    }

    fn matching(&self, is_wanted: impl Fn(Instant) -> bool) -> Option<Vec<Selection>> {
        let wanted = self.clears.iter().filter(|(at, _)| is_wanted(*at)).map(|(_, selection)| selection.clone());
        (!self.forgotten.is_some_and(&is_wanted)).then(|| wanted.collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn only_an_engine_that_has_missed_a_forgotten_clear_loses_everything() {
        let start = Instant::now();
        let minute = |number: usize| start + Duration::from_secs(60 * number as u64);
        let [early, late, unknown] = ["early", "late", "unknown"].map(|name| name.parse::<EndpointId>().unwrap());
        let mut recent = RecentClears::default();
        recent.detach(early.clone(), start);
        for number in 1..=CLEARS_MAX + 1 {
            assert_eq!(recent.all().unwrap().len(), number - 1);
            recent.add(Selection::new(&[], Some(&[]), Arc::default()), minute(number));
        }
        recent.detach(late.clone(), minute(CLEARS_MAX));
        let are_named = |engine| Vec::from_iter(recent.missed_by(engine).iter().map(|one| one.wanted.is_some()));
        assert_eq!([&early, &late, &unknown].map(are_named), [vec![false], vec![true; 2], vec![false]]);
        assert!(recent.all().is_none());
    }
}
