//! A view of the directory for calls that must not block: applying an entry of reports holds the state's lock for
//! milliseconds.
//!
//! Blocks are read from the live index, even while an entry is being applied; everything else is as of the last entry.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_index::IndexReader;
use weft_metadata_state::{DirectoryChange, Limits};
use weft_types::{LogTime, Roster, Serial};

use super::State;

/// The directory after the last entry applied.
#[derive(Clone, Debug)]
pub(crate) struct ReadView {
    /// Index of that entry.
    pub(crate) index: u64,
    /// Term of that entry.
    pub(crate) term: u64,
    /// Latest log-stamped time.
    pub(crate) log_time: LogTime,
    pub(crate) roster: Arc<Roster>,
    /// Certificates on the deny list.
    pub(crate) revoked: Arc<BTreeSet<Serial>>,
    blocks: IndexReader,
    pub(crate) limits: Limits,
    pub(crate) sweep_due: bool,
}

impl ReadView {
    /// The view after an entry that changed neither the roster nor the deny list of `before`.
    pub(super) fn after(before: &Self, state: &State) -> Arc<Self> {
        Self::of(state, Arc::clone(&before.roster), Arc::clone(&before.revoked))
    }

    fn of(state: &State, roster: Arc<Roster>, revoked: Arc<BTreeSet<Serial>>) -> Arc<Self> {
        let State { directory, .. } = state;
        let log_time = directory.log_time();
        let limits = directory.limits();
        let sweep_due = directory.sweep_due();
        Arc::new(Self {
            index: state.index(),
            term: state.applied.map_or(0, |id| id.leader_id.term),
            log_time,
            roster,
            revoked,
            blocks: directory.reader(),
            limits,
            sweep_due,
        })
    }

    /// The view after an entry that may have changed anything.
    pub(super) fn new(state: &State) -> Arc<Self> {
        let revoked = state.directory.accounts().revoked().keys().cloned().collect();
        Self::of(state, Arc::new(state.directory.roster().clone()), Arc::new(revoked))
    }
}

/// Whether a change leaves the roster and the deny list unchanged, so that they need not be copied, which takes
/// milliseconds.
pub(super) fn leaves_roster(change: &DirectoryChange) -> bool {
    use DirectoryChange::{Blocks, Group, Lease, Tenant};
    matches!(change, Blocks(_) | Tenant(..) | Group(..) | Lease(..))
}

/// Reads the index, with a view whose roster was valid meanwhile: it has every holder that was found. `latest` returns
/// the view after the last entry.
pub(crate) fn read<T>(latest: impl Fn() -> Arc<ReadView>, find: impl Fn(&IndexReader) -> T) -> (T, Arc<ReadView>) {
    let mut before = latest();
    loop {
        let matches = find(&before.blocks);
        let after = latest();
        // A holder gets blocks only after the roster that grants it. So if the roster is unchanged, every matched
        // number still refers to the same holder.
        if Arc::ptr_eq(&before.roster, &after.roster) {
            return (matches, before);
        }
        before = after;
    }
}
