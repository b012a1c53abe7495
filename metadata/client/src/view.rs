//! The local copy of the directory, and how the items of a watch change it.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_index::{Change, DirectoryChange, Duplicate, PrefixIndex};
use weft_metadata_proto::v1::Selection;
use weft_types::{HolderGrant, HolderId, Roster};

use crate::Accounts;

/// Index, roster and accounts, as of the same log index.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) index: PrefixIndex,
    pub(crate) roster: Arc<Roster>,
    pub(crate) accounts: Arc<Accounts>,
    /// Number of blocks evicted by the index, as last added to the metrics.
    pub(crate) evicted: u64,
    /// The holders whose blocks it has, if it is restricted to some models.
    pub(crate) selection: Option<Selection>,
    /// Whether it is inconsistent, so that it has to be replaced by a snapshot.
    pub(crate) inconsistent: bool,
    /// Whether it comes from a file, which has no blocks.
    pub(crate) is_saved: bool,
}

/// Violation of the watch protocol by a metadata member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("blocks of holder {0}, which was not granted")]
    UnknownHolder(HolderId),
    #[error("holder number {0} is past what an index has room for")]
    HolderNumber(HolderId),
    #[error("an item where none of its kind may be")]
    OutOfPlace,
    #[error("in a snapshot, {0}")]
    Duplicate(#[from] Duplicate),
}

impl View {
    /// An empty view. `budget` is the maximum size of the index in bytes.
    pub(crate) fn empty(budget: Option<usize>) -> Self {
        let index = budget.map_or_else(PrefixIndex::new, PrefixIndex::with_budget);
        Self {
            index,
            roster: Arc::default(),
            accounts: Arc::default(),
            evicted: 0,
            selection: None,
            inconsistent: false,
            is_saved: false,
        }
    }

    /// A view with the roster of a snapshot, to be filled with its blocks. `models` restricts the blocks to some
    /// models.
    pub(crate) fn begin(
        roster: Roster,
        budget: Option<usize>,
        models: Option<&BTreeSet<String>>,
    ) -> Result<Self, Fault> {
        for holder in roster.holders.keys() {
            check_number(*holder)?;
        }
        let selection = models.map(|models| Selection::new(models.clone(), &roster));
        Ok(Self { roster: Arc::new(roster), selection, ..Self::empty(budget) })
    }

    /// Applies block changes of a holder.
    pub(crate) fn blocks(&mut self, holder: HolderId, changes: &[Change]) -> Result<(), Fault> {
        if !self.roster.holders.contains_key(&holder) {
            return Err(Fault::UnknownHolder(holder));
        }
        self.index.apply_all(holder, changes, usize::MAX, |_, _| ());
        Ok(())
    }

    /// Applies any other change. A holder number that is granted again must have been purged before.
    pub(crate) fn roster_change(&mut self, change: DirectoryChange) -> Result<(), Fault> {
        if Accounts::are_changed_by(&change) {
            Arc::make_mut(&mut self.accounts).change(change);
            return Ok(());
        }
        if let Some(selection) = &mut self.selection {
            selection.change(&change);
        }
        let roster = Arc::make_mut(&mut self.roster);
        match change {
            DirectoryChange::Blocks(report) => return self.blocks(report.holder, &report.changes),
            DirectoryChange::HolderGranted(grant) => {
                check_number(grant.holder)?;
                roster.holders.insert(grant.holder, grant);
            }
            DirectoryChange::HolderRetired(holder) => {
                if roster.holders.remove(&holder).is_some() {
                    self.index.retire(holder);
                }
            }
            DirectoryChange::Node(id, Some(node)) => _ = roster.nodes.insert(id, node),
            DirectoryChange::Node(id, None) => _ = roster.nodes.remove(&id),
            DirectoryChange::Endpoint(id, Some(endpoint)) => _ = roster.endpoints.insert(id, endpoint),
            DirectoryChange::Endpoint(id, None) => _ = roster.endpoints.remove(&id),
            DirectoryChange::Contracts(contracts) => roster.contracts = contracts,
            DirectoryChange::Tenant(..)
            | DirectoryChange::Group(..)
            | DirectoryChange::Lease(..)
            | DirectoryChange::Revoked(..) => {}
        }
        Ok(())
    }

    /// Whether the index still has entries of the grant's number from a previous generation.
    pub(crate) fn must_purge(&self, grant: &HolderGrant) -> bool {
        self.index.retired().any(|retired| retired == grant.holder)
    }
}

fn check_number(holder: HolderId) -> Result<(), Fault> {
    match holder.get() < PrefixIndex::HOLDERS_MAX {
        true => Ok(()),
        false => Err(Fault::HolderNumber(holder)),
    }
}
