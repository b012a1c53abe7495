//! Chooses the drive of each block. A prompt stays on a few drives, since losing any of them cuts it short.
//!
//! A run of blocks goes where the block before it, or the one after it, is. If there is none, it goes to the drive that has
//! got least for its size and speed. Long prompts change between the drives of a group, which are read side by side.

use std::collections::HashMap;

use super::Candidate;
use crate::recent::Recent;

/// Mean bytes after which a prompt goes on at the next drive of its group: 256 MiB, which one drive reads in 50 ms.
const STRIPE_BYTES: u64 = 256 << 20;

/// A drive that has got this much of its size more than another gives its prompts up.
const LEAD_MAX: f64 = 0.125;

/// A block with more continuations than this ends a common prefix, and further ones begin prompts of their own. A response
/// and the form that it has in the next turn are two.
const BRANCHES_MAX: u8 = 2;

/// A drive that takes blocks.
#[derive(Clone, Copy, Debug)]
pub struct DriveView {
    /// Its bytes, less if it is slow.
    pub weight: f64,
    /// It can take blocks without evicting any.
    pub has_unused_room: bool,
    /// Whole seconds for which its next block has waited.
    pub lag_seconds: u64,
}

/// Where the last blocks went.
#[derive(Debug)]
pub struct Placement {
    group_drives: usize,
    /// By drive: what it has got, by its weight.
    filled: Vec<f64>,
    /// Drives of the blocks that may not be written yet, and of those before them.
    drives: Recent<usize>,
    branches: Recent<u8>,
}

impl Placement {
    /// For so many `drives`, of which a prompt uses up to `group_drives`.
    #[must_use]
    pub fn new(drives: usize, group_drives: usize) -> Self {
        Self { group_drives, filled: vec![0.0; drives], drives: Recent::default(), branches: Recent::default() }
    }

    /// Returns the drive of each block of a run; nothing if no drive takes any. `parent_drive` has the block before it.
    pub fn place(
        &mut self,
        run: &[Candidate],
        block_bytes: u64,
        parent_drive: Option<usize>,
        views: &[Option<DriveView>],
    ) -> Vec<usize> {
        let rank = |drive: usize| views[drive].map(|view| (view.lag_seconds, !view.has_unused_room));
        let usable = (0..views.len()).filter(|drive| views[*drive].is_some());
        let best = usable.min_by(|a, b| rank(*a).cmp(&rank(*b)).then(self.filled[*a].total_cmp(&self.filled[*b])));
        let (Some(best), Some(first), Some(last)) = (best, run.first(), run.last()) else { return Vec::new() };
        let suits = |drive: usize| rank(drive) == rank(best) && self.filled[drive] <= self.filled[best] + LEAD_MAX;
        let suitable: Vec<_> = (0..views.len()).filter(|drive| suits(*drive)).collect();

        let parent = first.parent.filter(|parent| self.count_branch(*parent) <= BRANCHES_MAX);
        let before = parent.and_then(|parent| parent_drive.or(self.drives.get(parent)));
        let neighbour = self.drives.get(last.block.name()).or(before);
        let mut drive = neighbour.filter(|drive| suitable.contains(drive)).unwrap_or(best);
        if let Some(parent) = parent.filter(|_| before.is_none()) {
            self.drives.insert(parent, drive);
        }

        let group: Vec<_> =
            suitable.into_iter().filter(|one| one / self.group_drives == drive / self.group_drives).collect();
        let mut drives = Vec::with_capacity(run.len());
        for name in run.iter().map(|candidate| candidate.block.name()) {
            if name % STRIPE_BYTES >= STRIPE_BYTES.saturating_sub(block_bytes) {
                drive = group.iter().copied().find(|next| *next > drive).unwrap_or(group[0]);
            }
            self.filled[drive] += views[drive].map_or(0.0, |view| block_bytes as f64 / view.weight);
            self.drives.insert(name, drive);
            drives.push(drive);
        }
        // A drive that was passed over does not make up for all of it.
        let least = self.filled[best] - LEAD_MAX;
        for other in (0..views.len()).filter(|other| rank(*other) != rank(best)) {
            self.filled[other] = self.filled[other].max(least);
        }
        drives
    }

    fn count_branch(&mut self, parent: u64) -> u8 {
        let count = self.branches.get(parent).unwrap_or(0).saturating_add(1);
        self.branches.insert(parent, count);
        count
    }
}

/// Divides blocks into runs, each in the order of its prompt. Runs keep the order of the blocks, but follow the run that
/// they branch from.
pub fn runs<T>(blocks: Vec<T>, candidate: impl Fn(&T) -> &Candidate) -> Vec<Vec<T>> {
    let mut positions = HashMap::new();
    let mut children = HashMap::new();
    for (at, one) in blocks.iter().map(&candidate).enumerate().rev() {
        positions.insert(one.block.name(), at);
        children.extend(one.parent.map(|parent| (parent, at)));
    }
    let mut left: Vec<_> = blocks.into_iter().map(Some).collect();
    let mut runs = Vec::new();
    for at in 0..left.len() {
        let Some(first) = left[at].take() else { continue };
        let mut run = vec![first];
        while let Some(parent) = run.last().and_then(|last| left[*positions.get(&candidate(last).parent?)?].take()) {
            run.push(parent);
        }
        run.reverse();
        while let Some(child) = run.last().and_then(|last| left[*children.get(&candidate(last).block.name())?].take()) {
            run.push(child);
        }
        runs.push(run);
    }
    runs
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use weft_types::{BlockHash, Checksum, Owner};

    use super::*;

    const MIB: u64 = 1 << 20;
    const DRIVE: DriveView = DriveView { weight: 4e12, has_unused_room: true, lag_seconds: 0 };

    /// The first 100 blocks are those of all sessions.
    fn prompt(session: u32, blocks: u32) -> Vec<Candidate> {
        let hash = |at: u32| {
            let seed = [if at < 100 { 0 } else { session }, at].map(u32::to_le_bytes);
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&Checksum::of(seed.as_flattened()).get().to_le_bytes());
            BlockHash::from_bytes(bytes)
        };
        let one = |at: u32| Candidate {
            block: hash(at),
            owner: Owner::NOBODY,
            parent: at.checked_sub(1).map(|before| hash(before).name()),
            used: false,
            leased: false,
            is_leaving: true,
            is_shared: false,
        };
        (0..blocks).map(one).collect()
    }

    #[test]
    fn sessions_that_grow_side_by_side_stay_on_two_drives_each_and_use_all() {
        let mut placement = Placement::new(8, 2);
        let views = [Some(DRIVE); 8];
        placement.place(&prompt(0, 100), 10 * MIB, None, &views);
        let mut used = vec![BTreeSet::new(); 16];
        for turn in 1..10 {
            for (session, used) in (0..).zip(&mut used) {
                used.extend(placement.place(&prompt(session, 1000)[100 * turn..][..100], 10 * MIB, None, &views));
            }
        }
        assert!(used.iter().all(|drives| drives.len() == 2), "{used:?}");
        assert!(
            (0..8).all(|drive| (2..=5).contains(&used.iter().filter(|used| used.contains(&drive)).count())),
            "{used:?}"
        );
    }

    #[test]
    fn a_prompt_that_leaves_from_its_end_stays_together() {
        let mut placement = Placement::new(8, 1);
        let mut used = BTreeSet::new();
        for piece in prompt(1, 400).rchunks(16) {
            for run in runs(piece.iter().rev().copied().collect(), |candidate| candidate) {
                assert_eq!(run, piece);
                used.extend(placement.place(&run, MIB, None, &[Some(DRIVE); 8]));
            }
        }
        assert_eq!(used.len(), 1);
    }

    #[test]
    fn drives_get_blocks_by_their_weight_unless_they_are_full_or_behind() {
        let small = DriveView { weight: DRIVE.weight / 4.0, ..DRIVE };
        let full = DriveView { has_unused_room: false, ..DRIVE };
        let views = [Some(small), Some(DRIVE), Some(full), Some(DriveView { lag_seconds: 1, ..DRIVE }), None];
        let mut placement = Placement::new(5, 1);
        let mut got = [0; 5];
        for session in 0..100 {
            got[placement.place(&prompt(session, 102)[101..], MIB, None, &views)[0]] += 1;
        }
        assert_eq!(got, [20, 80, 0, 0, 0]);
    }
}
