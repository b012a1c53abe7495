//! Lookups that include sampled holders, which list only the landmarks of their [`Level`].
//!
//! ```text
//!   prompt     · · · ◆ · · · · · ◆ · · · · ◇ · ·      ◆ a landmark that the holder lists, ◇ one that it does not
//!              └────── estimate ─┘         │
//!              └────────── at most ───────┘
//! ```
//! Holders keep prefixes, so one with the leading landmarks is taken to have the blocks between them. Only the holder
//! knows how far it goes on.
//!
//! A sampled holder may list further blocks, such as the openings of prompts. These can be any, so only sightings look
//! for them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_types::{HolderId, IndexKey};

use crate::shared::Shared;
use crate::walk::leading;
use crate::{Level, Match};

/// Most holders of a block for it to tell them from the others: 16, the memory and the disk of as many nodes as are asked.
const TELLING_HOLDERS_MAX: usize = 16;

/// What the landmarks say about a sampled holder and a span of a prompt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sighting {
    /// The holder.
    pub holder: HolderId,
    /// Number of blocks up to the deepest one that it lists, counted from the first block before the span; 0 if there is
    /// none to go by.
    pub depth: usize,
    /// Number of the span's blocks before the first landmark that it lacks.
    pub at_most: usize,
}

/// Leading blocks of each holder: exact if it lists all of them, and otherwise up to its last leading landmark.
pub(crate) fn estimate(shared: &Shared, prefix: &[IndexKey]) -> Vec<Match> {
    let mut matches = leading(shared, prefix);
    if prefix.len() < 2 || !any_is_sampled(shared) {
        return matches;
    }
    let mut landmarks: Vec<usize> = (0..prefix.len()).collect();
    for level in Level::sampled() {
        landmarks.retain(|at| level.lists(&prefix[*at]));
        if landmarks.is_empty() {
            break;
        }
        for (holder, count) in listed(shared, level, landmarks.iter().map(|at| prefix[*at])) {
            if let Some(last) = count.checked_sub(1) {
                matches.push(Match { holder, blocks: u32::try_from(landmarks[last] + 1).unwrap_or(u32::MAX) });
            }
        }
    }
    matches.sort_unstable_by_key(|found| (found.holder, Reverse(found.blocks)));
    matches.dedup_by_key(|found| found.holder);
    matches.sort_unstable_by_key(|found| (Reverse(found.blocks), found.holder));
    matches
}

/// The sampled holders that may have the first block of `span`, in the order of their numbers. If a holder lists
/// nothing of the span, the last landmark of the blocks `before` it counts.
pub(crate) fn sightings(shared: &Shared, before: &[IndexKey], span: &[IndexKey]) -> Vec<Sighting> {
    if !any_is_sampled(shared) {
        return Vec::new();
    }
    let others = other_blocks(shared, span);
    let mut sightings = BTreeMap::new();
    let mut landmarks: Vec<usize> = (0..span.len()).collect();
    for level in Level::sampled() {
        landmarks.retain(|at| level.lists(&span[*at]));
        let holders = listed(shared, level, landmarks.iter().map(|at| span[*at]));
        if holders.is_empty() {
            continue;
        }
        let previous = before.iter().rposition(|key| level.lists(key));
        let have_previous = listed(shared, level, previous.map(|at| before[at]).into_iter());
        for (holder, count) in holders {
            let at_most = landmarks.get(count).copied().unwrap_or(span.len());
            let other = others.get(&holder).and_then(|places| places.iter().copied().rfind(|at| *at < at_most));
            let depth = match (count.checked_sub(1).map(|last| landmarks[last]).max(other), previous) {
                (Some(deepest), _) => before.len() + deepest + 1,
                (None, Some(at)) if have_previous.get(&holder) == Some(&1) => at + 1,
                (None, Some(_)) => continue,
                (None, None) => 0,
            };
            // While a holder changes its level, it has both markers. The higher level is the one that is complete.
            if at_most > 0 {
                sightings.insert(holder, Sighting { holder, depth, at_most });
            }
        }
    }
    sightings.into_values().collect()
}

/// For each holder, the positions of those blocks of the span that it lists, ascending.
fn other_blocks(shared: &Shared, span: &[IndexKey]) -> BTreeMap<HolderId, Vec<usize>> {
    let mut places = BTreeMap::<HolderId, Vec<usize>>::new();
    for (at, key) in span.iter().enumerate() {
        let holders = leading(shared, &[*key]);
        if holders.len() <= TELLING_HOLDERS_MAX {
            holders.into_iter().for_each(|found| places.entry(found.holder).or_default().push(at));
        }
    }
    places
}

fn any_is_sampled(shared: &Shared) -> bool {
    !leading(shared, &[Level::SAMPLED]).is_empty()
}

/// The holders at a level, each with the number of leading `landmarks` that it lists.
fn listed(shared: &Shared, level: Level, landmarks: impl Iterator<Item = IndexKey>) -> BTreeMap<HolderId, usize> {
    let keys: Vec<_> = std::iter::once(level.marker()).chain(landmarks).collect();
    leading(shared, &keys).into_iter().map(|found| (found.holder, found.blocks as usize - 1)).collect()
}
