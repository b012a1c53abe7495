//! Compares the blocks that a holder has with those that the directory lists for it, and corrects the list.
//!
//! ```text
//!   Outbox, all acknowledged up to N ─► cut: sums of what is held, as of N ─► leader: its sums at N
//!                                                                                  │ partitions that differ
//!                              replace them ◄─ cut: the keys held there now ◄──────┘
//! ```
//! Comparisons run after a loss (a resync, at once) and on a timer (anti-entropy). After a repair, the holder is
//! compared again at once, until nothing differs, or nothing more can be corrected: a full directory takes no more
//! blocks.

use std::time::Duration;

use weft_index::{Change, Digests, PartitionId};
use weft_metadata_client::{HolderDigests, MetadataClient, MetadataError};
use weft_types::IndexKey;

use super::held::Held;
use super::outbox::Outbox;
use crate::metrics::Metrics;

/// Keys that one round of a repair copies, at the least: 256 Ki, which take 4 MiB.
const ROUND_KEYS: u64 = 1 << 18;

/// Most rounds that it takes to replace all partitions, since each round visits all blocks.
const ROUNDS_MAX: usize = 32;

/// Result of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compared {
    /// The list is correct, or is left as it is for now.
    Done,
    /// There are reports to send.
    Repairing,
    /// The leader has not applied all reports yet: try again later.
    Early,
}

/// Compares one holder, if a comparison is due and all of its reports are acknowledged.
///
/// # Errors
/// No leader answered in time.
pub async fn compare(
    metadata: &MetadataClient,
    outbox: &mut Outbox,
    truth: &dyn Held,
    deadline: Duration,
    metrics: &Metrics,
) -> Result<Compared, MetadataError> {
    let Some((grant, number)) = outbox.reported() else { return Ok(Compared::Done) };
    let mut held = Digests::new();
    let Some(changes) = truth.cut(&mut |key| held.insert(&key)) else {
        outbox.break_off();
        metrics.resyncs.overflow.inc();
        return Ok(Compared::Repairing);
    };
    undo(&mut held, &changes);
    outbox.note(changes);
    let Some(listed) = metadata.digests(&grant, &held, deadline).await? else {
        outbox.make_stale();
        return Ok(Compared::Repairing);
    };
    if listed.number < number {
        if !outbox.found_behind() {
            return Ok(Compared::Early);
        }
        tracing::warn!(holder = %grant.key, number, theirs = listed.number,
            "metadata has lost reports that it acknowledged");
        metrics.resyncs.gap.inc();
        return Ok(Compared::Repairing);
    }
    if listed.number > number {
        tracing::error!(holder = %grant.holder, number, theirs = listed.number,
            "another process reports with this node's identity");
        outbox.make_stale();
        return Ok(Compared::Repairing);
    }
    let mut differing = differing(&held, &listed);
    let Some(_) = differing.first() else {
        metrics.comparisons.same.inc();
        outbox.found_same();
        return Ok(Compared::Done);
    };
    metrics.comparisons.different.inc();
    let blocks = held.blocks().abs_diff(listed.blocks).max(differing.len() as u64);
    tracing::warn!(holder = %grant.key, partitions = differing.len(), blocks,
        "the directory differs from the blocks that this node has");
    if !outbox.found_different(blocks) {
        return Ok(Compared::Done);
    }
    let within_round = ROUND_KEYS * PartitionId::COUNT as u64 / held.blocks().max(1);
    differing.truncate(usize::try_from(within_round).unwrap_or(usize::MAX).max(PartitionId::COUNT / ROUNDS_MAX));
    let mut wanted = vec![false; PartitionId::COUNT];
    for partition in &differing {
        wanted[usize::from(partition.get())] = true;
    }
    let mut keys: Vec<IndexKey> = Vec::new();
    let changes = truth.cut(&mut |key| {
        if wanted[usize::from(PartitionId::of(&key).get())] {
            keys.push(key);
        }
    });
    match changes {
        Some(changes) => {
            outbox.note(changes);
            outbox.replace(&differing, keys);
        }
        None => {
            outbox.break_off();
            metrics.resyncs.overflow.inc();
        }
    }
    Ok(Compared::Repairing)
}

/// Reverts the digests to the state before these changes, each of which took effect.
fn undo(digests: &mut Digests, changes: &[Change]) {
    for change in changes {
        match change {
            Change::Stored(key) => digests.remove(key),
            Change::Removed(key) => digests.insert(key),
        }
    }
}

/// Partitions that differ, ascending.
fn differing(held: &Digests, listed: &HolderDigests) -> Vec<PartitionId> {
    let groups = listed.differing.iter().filter(|group| usize::from(group.group) < Digests::GROUPS);
    let mut differing: Vec<_> =
        groups.flat_map(|group| held.differing(usize::from(group.group), &group.marks)).collect();
    differing.sort_unstable();
    differing.dedup();
    differing
}
