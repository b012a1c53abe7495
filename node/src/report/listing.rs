//! Which of a holder's blocks the directory lists: the landmarks of its [`Level`], and its [`Extras`].
//!
//! After a new grant, and when the level changes, the holder is *relisted*: the difference is reported in pages, each
//! once the one before is acknowledged, so that no copy of a large tier is made. A page begins at the position where the
//! last one ended. Blocks that move across it meanwhile are missed, and found by the comparison that follows.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use weft_index::{Change, Level};
use weft_metadata_client::Census;
use weft_types::IndexKey;

use super::contents::{Changed, Contents};
use super::extras::Extras;
use super::held::Held;

/// Changes in a page, unless that would make too many pages: 256 Ki, which take 4 MiB.
const PAGE_CHANGES: usize = 1 << 18;

/// Most pages of one relisting, since each visits all blocks.
const PAGES_MAX: u64 = 32;

/// A holder's blocks as the directory is to list them.
pub(super) struct Listing {
    contents: Arc<dyn Contents>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    level: Level,
    /// The lowest level whose landmarks may be listed; `None`: nothing is.
    possibly: Option<Level>,
    /// A level whose landmarks and extras are all listed.
    surely: Option<Level>,
    /// Position of the next page among the blocks; `None` unless the holder is being relisted.
    next_page: Option<usize>,
    /// Markers that may be listed.
    markers: BTreeSet<IndexKey>,
    census: Census,
    /// Empty at level 0.
    extras: Extras,
    /// [`Contents::value_contracts`] when `extras` were collected; `None` if they have to be collected again.
    collected: Option<usize>,
}

impl Listing {
    pub(super) fn new(contents: Arc<dyn Contents>) -> Self {
        Self { contents, state: Mutex::default() }
    }

    /// Counts the blocks, and begins to list them in a directory that has none of them.
    pub(super) fn restart(&self) {
        let mut state = self.state.lock();
        *state = State { level: state.level, next_page: Some(0), ..State::default() };
        let mut census = Census::default();
        // The blocks already include the changes.
        drop(self.contents.cut(false, &mut |key| census.add(&key)));
        state.census = census;
    }

    /// Sets the level, and how many blocks of values and how many openings may be listed besides.
    pub(super) fn allow(&self, level: Level, values: u64, openings: u64) {
        let mut state = self.state.lock();
        state.extras.values.allow(values);
        state.extras.openings.allow(openings);
        if std::mem::replace(&mut state.level, level) == level {
            return;
        }
        state.possibly = state.possibly.map(|possibly| possibly.min(level));
        state.surely = state.surely.map(|surely| surely.max(level));
        state.next_page = Some(0);
        if level == Level::ALL {
            state.extras.clear();
            state.collected = None;
        }
        // Before further changes are taken: the extras that are collected count as listed.
        self.collect_extras(&mut state);
    }

    /// The blocks, counted.
    pub(super) fn census(&self) -> Census {
        let state = self.state.lock();
        let Extras { values, openings, .. } = &state.extras;
        Census { values: values.len() as u64, openings: openings.len() as u64, ..state.census }
    }

    /// Number of blocks of values that had to make room since the last call.
    pub(super) fn take_dropped_values(&self) -> u64 {
        std::mem::take(&mut self.state.lock().extras.dropped_values)
    }

    pub(super) fn is_relisting(&self) -> bool {
        self.state.lock().next_page.is_some()
    }

    /// Whether the next page is not the first of its relisting.
    pub(super) fn has_begun(&self) -> bool {
        self.state.lock().next_page.is_some_and(|position| position > 0)
    }

    /// The changes since they were last taken, and then the next page. `None` if there were too many changes to keep.
    pub(super) fn page(&self) -> Option<Vec<Change>> {
        let state = &mut *self.state.lock();
        let level = state.level;
        let first = state.next_page.unwrap_or(0);
        let size = PAGE_CHANGES.max(usize::try_from(state.census.landmarks(Level::ALL) / PAGES_MAX).unwrap_or(0));
        let mut page = Vec::new();
        let mut position = 0;
        let mut next_page = None;
        let changed = self.scan(state, |state, key| {
            if position >= first && next_page.is_none() {
                page.extend(state.correction(key));
                next_page = (page.len() == size).then_some(position + 1);
            }
            position += 1;
        });
        // The changes may have made extras come or go.
        page.retain(|change| state.lists(&change.key()) == matches!(change, Change::Stored(_)));
        state.possibly.get_or_insert(level);
        state.next_page = next_page;
        state.markers.extend(level.markers());
        // After the removals, since a full directory refuses a marker that no other holder has.
        page.extend(level.markers().map(Change::Stored));
        if next_page.is_none() {
            let before = std::mem::replace(&mut state.markers, level.markers().collect());
            page.extend(before.difference(&state.markers).copied().map(Change::Removed));
            state.possibly = Some(level);
            state.surely = Some(level);
        }
        changed.map(|changes| [changes, page].concat())
    }

    /// Passes every block to `each`, counts them anew, and takes the changes.
    fn scan(&self, state: &mut State, mut each: impl FnMut(&State, IndexKey)) -> Option<Vec<Change>> {
        self.collect_extras(state);
        let mut census = Census::default();
        let changed = self.contents.cut(state.is_sampled(), &mut |key| {
            census.add(&key);
            each(state, key);
        });
        let changes = state.apply(changed);
        state.census = census;
        changes
    }

    fn collect_extras(&self, state: &mut State) {
        let contracts = Some(self.contents.value_contracts());
        if !state.is_sampled() || std::mem::replace(&mut state.collected, contracts) == contracts {
            return;
        }
        state.extras.clear();
        self.contents.extras(&mut |key, extra| {
            state.extras.insert(key, extra);
            state.extras.trim();
        });
    }
}

impl Held for Listing {
    fn take_changes(&self) -> Option<Vec<Change>> {
        let mut state = self.state.lock();
        let changed = self.contents.take_changes(state.is_sampled());
        state.apply(changed)
    }

    fn cut(&self, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Change>> {
        let state = &mut *self.state.lock();
        let level = state.level;
        let changes = self.scan(state, |_, key| {
            if level.lists(&key) {
                each(key);
            }
        });
        for key in state.extras.keys().filter(|key| !level.lists(key)).chain(level.markers()) {
            each(key);
        }
        changes
    }
}

impl State {
    fn is_sampled(&self) -> bool {
        self.level > Level::ALL
    }

    /// Whether a block that is held is to be listed.
    fn lists(&self, key: &IndexKey) -> bool {
        self.level.lists(key) || self.extras.contains(key)
    }

    fn may_be_listed_as_landmark(&self, key: &IndexKey) -> bool {
        self.possibly.is_some_and(|possibly| possibly.lists(key))
    }

    /// What a relisting has to report of a block that is held.
    fn correction(&self, key: IndexKey) -> Option<Change> {
        if !self.lists(&key) {
            return self.may_be_listed_as_landmark(&key).then_some(Change::Removed(key));
        }
        let is_listed = self.surely.is_some_and(|surely| surely.lists(&key) || self.extras.contains(&key));
        (!is_listed).then_some(Change::Stored(key))
    }

    /// Follows the changes of the blocks, and returns those of the list.
    fn apply(&mut self, changed: Option<Vec<Changed>>) -> Option<Vec<Change>> {
        let Some(changed) = changed else {
            self.collected = None;
            return None;
        };
        let mut changes = Vec::new();
        for (change, extra) in changed {
            let counts = match change {
                Change::Stored(key) => {
                    self.census.add(&key);
                    if let Some(extra) = extra {
                        self.extras.insert(key, extra);
                    }
                    self.lists(&key)
                }
                Change::Removed(key) => {
                    self.census.remove(&key);
                    self.extras.remove(&key) || self.may_be_listed_as_landmark(&key)
                }
            };
            // Before the first page, there is nothing to change.
            if counts && self.possibly.is_some() {
                changes.push(change);
            }
        }
        changes.extend(self.extras.trim().into_iter().filter(|key| !self.level.lists(key)).map(Change::Removed));
        Some(changes)
    }
}

#[cfg(test)]
mod tests;
