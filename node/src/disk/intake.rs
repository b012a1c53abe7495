//! Takes what the arenas offer, and decides which blocks are written, and to which drive.
//!
//! ```text
//!   offers ─► not on a drive here ─► runs ─► not on a peer's drive ─► admitted by the budget ─► placed ─► backlog
//! ```

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use weft_store::disk::{Admission, DriveView, Placement, Prospect, Supply, runs};
use weft_store::{Arena, OfferedBlock};
use weft_types::BlockHash;

use super::Disk;
use super::backlog::Admitted;
use crate::metrics::Demotions;
use crate::object::Objects;

/// Offers that are taken from an arena at a time: 2,048, an agent's prompt.
const OFFERS_MAX: usize = 2048;

/// Returns those blocks of some runs that drives of peers have. Blocks the thread.
pub(crate) type PeerDrives = Box<dyn Fn(Vec<Vec<BlockHash>>) -> HashSet<BlockHash> + Send + Sync>;

type Run = Vec<(OfferedBlock, Prospect)>;

/// What the writer whose turn it is works with.
#[derive(Debug)]
pub(crate) struct Intake {
    pub(crate) admission: Admission,
    pub(crate) placement: Placement,
    /// How many times host memory fits on the drives.
    pub(crate) memories: u64,
    pub(crate) metrics: Demotions,
}

impl Intake {
    /// Takes offers of an arena, and passes them to `objects` too. Returns how many there were.
    pub(super) fn take(&mut self, disk: &Disk, arena: &Arc<Arena>, objects: Option<&Objects>) -> usize {
        let Some(drives) = disk.tier() else { return 0 };
        let offers = OfferedBlock::take(arena, disk.backlog.room().min(OFFERS_MAX));
        let count = offers.len();
        let mut new = Vec::new();
        for block in offers {
            if let Some((objects, pinned)) = objects.and_then(|objects| Some((objects, block.pin()?))) {
                objects.offer(arena, &block.candidate, pinned);
            }
            let prospect = self.admission.judge(&block.candidate);
            match drives.contains(&block.candidate.block) {
                true => self.metrics.present.inc(),
                false => new.push((block, prospect)),
            }
        }
        let mut runs = runs(new, |(block, _)| &block.candidate);
        // A value of the Redis port may differ from what a peer has under its hash.
        if !weft_values::is_of_values(arena.contract()) {
            self.leave_to_peers(disk, &mut runs);
        }
        if !runs.is_empty() {
            let views = disk.views();
            let mut waiting_bytes = disk.backlog.bytes();
            for run in runs {
                waiting_bytes += self.admit(disk, run, &views, waiting_bytes);
            }
            disk.wakeup.wake_all();
        }
        count
    }

    /// Only blocks that have travelled are looked up. One that was computed here was of no use at a peer.
    fn leave_to_peers(&self, disk: &Disk, runs: &mut [Run]) {
        let shared = |run: &Run| -> Vec<_> {
            run.iter()
                .map(|(block, _)| block.candidate)
                .filter(|one| one.is_shared && !one.leased)
                .map(|one| one.block)
                .collect()
        };
        let asked: Vec<_> = runs.iter().map(shared).filter(|blocks| !blocks.is_empty()).collect();
        let Some(ask) = disk.peer_drives.get().filter(|_| !asked.is_empty()) else { return };
        let at_peers = ask(asked);
        self.metrics.at_peer.inc_by(at_peers.len() as u64);
        for run in runs {
            run.retain(|(block, _)| !at_peers.contains(&block.candidate.block));
        }
    }

    /// Returns the bytes that it has added to the backlog.
    fn admit(&mut self, disk: &Disk, run: Run, views: &[Option<DriveView>], waiting_bytes: u64) -> u64 {
        let supply = disk.wear.supply_after(waiting_bytes);
        let has_unused_room = views.iter().flatten().any(|view| view.has_unused_room);
        let mut admitted = Vec::new();
        for (block, prospect) in run {
            let needs_unused_room = !prospect.suits_full_drives(supply, self.memories);
            if !needs_unused_room || has_unused_room && prospect.suits_unused_room(supply) {
                admitted.push(Admitted { block, needs_unused_room, since: Instant::now() });
            } else if block.candidate.is_leaving {
                let is_for_budget = has_unused_room || prospect.suits_full_drives(Supply::Ample, self.memories);
                if is_for_budget { &self.metrics.over_budget } else { &self.metrics.unearned }.inc();
            }
        }
        let Some(first) = admitted.first().map(|first| &first.block) else { return 0 };
        let parent_drive = first
            .candidate
            .parent
            .and_then(|name| disk.drives.iter().position(|drive| drive.tier().is_some_and(|tier| tier.has_name(name))));
        let candidates: Vec<_> = admitted.iter().map(|one| one.block.candidate).collect();
        let drives = self.placement.place(&candidates, first.bytes, parent_drive, views);
        let bytes = first.bytes * drives.len() as u64;
        disk.backlog.extend(drives.into_iter().zip(admitted));
        bytes
    }
}
