//! [`Directory`]: the replicated state. Except when a new group is formed, it changes only through
//! [`Directory::apply_at`].

use weft_index::{DirectoryChange, IndexReader, Match, PrefixIndex};
use weft_types::{HolderGrant, HolderKey, Incarnation, IndexKey, LogTime, Roster};

use crate::accounts::Accounts;
use crate::digests::HolderDigests;
use crate::holder_numbers::HolderNumbers;
use crate::operate::OperatorRequest;
use crate::outcome::Refusal;
use crate::{Applied, Command, Limits, Outcome};

/// The replicated state.
#[derive(Debug, Default)]
pub struct Directory {
    pub(crate) log_time: LogTime,
    pub(crate) limits: Limits,
    pub(crate) roster: Roster,
    pub(crate) numbers: HolderNumbers,
    pub(crate) index: PrefixIndex,
    pub(crate) digests: HolderDigests,
    /// Tenants, leases, the deny list, and the audit trail.
    pub(crate) accounts: Accounts,
    /// Number of blocks refused because the directory was full.
    pub(crate) refused_blocks: u64,
    /// Encoded bytes of the roster's nodes, endpoints and contracts.
    pub(crate) specs_bytes: usize,
}

impl Directory {
    /// An empty directory with the default limits.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a command whose index in the log does not matter.
    pub fn apply(&mut self, command: Command) -> Applied {
        self.apply_at(0, command)
    }

    /// Applies the command at `log_index`. The audit trail records operator requests with this index.
    pub fn apply_at(&mut self, log_index: u64, command: Command) -> Applied {
        self.log_time = self.log_time.max(command.at());
        let mut changes = Vec::new();
        let outcome = match command {
            Command::Join { node, .. } => self.join(node, &mut changes),
            Command::Leave { node, incarnation, .. } | Command::Expire { node, incarnation, .. } => {
                self.remove_node(&node, incarnation, &mut changes);
                Ok(Outcome::Done)
            }
            Command::PutEndpoint { endpoint, .. } => self.put_endpoint(endpoint, &mut changes),
            Command::RemoveEndpoint { endpoint, incarnation, .. } => {
                self.remove_endpoint(&endpoint, incarnation, &mut changes);
                Ok(Outcome::Done)
            }
            Command::ForgetEndpoint { endpoint, .. } => {
                self.forget_endpoint(&endpoint, &mut changes).map(|()| Outcome::Done).map_err(Refusal::from)
            }
            Command::Reports { reports, .. } => Ok(self.reports(reports, &mut changes)),
            Command::Sweep { budget, .. } => {
                self.sweep(budget);
                Ok(Outcome::Done)
            }
            Command::SetLimits { limits, .. } => self.set_limits(limits).map(|()| Outcome::Done).map_err(Refusal::from),
            Command::Operator { at: _, by, request, salt, action } => {
                Ok(self.operate(OperatorRequest { log_index, by, request, salt, action }, Ok(()), &mut changes))
            }
            Command::Replace { at: _, by, request, salt, old, new } => {
                let allowed = self.accounts.tenants.check_replace(old.as_ref(), &new);
                let request = OperatorRequest { log_index, by, request, salt, action: new };
                Ok(self.operate(request, allowed, &mut changes))
            }
            Command::ExpireLeases { .. } => {
                self.accounts.leases.expire(self.log_time, &mut changes);
                Ok(Outcome::Done)
            }
        };
        Applied { outcome: outcome.unwrap_or_else(Outcome::from), changes }
    }

    /// Latest time stamp of any command applied.
    #[must_use]
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Limits in force.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Nodes, endpoints, holders and contracts.
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Tenants, leases, the deny list, and the audit trail.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Index of blocks and their holders.
    #[must_use]
    pub fn index(&self) -> &PrefixIndex {
        &self.index
    }

    /// A reader of the index, for lookups from any thread.
    #[must_use]
    pub fn reader(&self) -> IndexReader {
        self.index.reader()
    }

    /// How many leading blocks of a prefix each holder has. Retired holders never appear.
    #[must_use]
    pub fn leading(&self, prefix: &[IndexKey]) -> Vec<Match> {
        self.index.leading(prefix)
    }

    /// Number of blocks refused because the directory was full, since the group was formed.
    #[must_use]
    pub fn refused_blocks(&self) -> u64 {
        self.refused_blocks
    }

    /// Maximum number of distinct blocks.
    #[must_use]
    pub fn blocks_max(&self) -> usize {
        usize::try_from(self.limits.blocks).unwrap_or(usize::MAX).min(PrefixIndex::BLOCKS_MAX)
    }

    /// Removes entries of retired holders, visiting up to `budget` keys. A holder number becomes free once all its
    /// entries are removed.
    fn sweep(&mut self, budget: u32) {
        for holder in self.index.sweep(budget as usize) {
            self.numbers.swept(holder);
        }
    }

    fn set_limits(&mut self, limits: Limits) -> Result<(), String> {
        limits.check()?;
        self.limits = limits;
        Ok(())
    }

    /// Retires the holders whose keys are in this range.
    pub(crate) fn retire(&mut self, keys: std::ops::RangeInclusive<HolderKey>, changes: &mut Vec<DirectoryChange>) {
        for holder in self.numbers.retire(keys) {
            self.index.retire(holder);
            self.digests.forget(holder);
            self.roster.holders.remove(&holder);
            changes.push(DirectoryChange::HolderRetired(holder));
        }
    }

    /// Grants a holder number to each key. The caller must have checked [`Directory::room_for_holders`].
    pub(crate) fn grant(
        &mut self,
        keys: impl Iterator<Item = HolderKey>,
        incarnation: Incarnation,
        changes: &mut Vec<DirectoryChange>,
    ) -> Outcome {
        let grants: Vec<HolderGrant> = keys.map(|key| self.numbers.grant(key, incarnation)).collect();
        for grant in &grants {
            self.roster.holders.insert(grant.holder, grant.clone());
            changes.push(DirectoryChange::HolderGranted(grant.clone()));
        }
        Outcome::Granted(grants)
    }

    /// Checks that `count` more holder numbers can be granted.
    pub(crate) fn room_for_holders(&self, count: usize) -> Result<(), Refusal> {
        let room = self.numbers.room(self.limits.holders);
        if count <= room {
            return Ok(());
        }
        Err(format!(
            "{count} holders required, but only {room} of {max} are free: each tier of a node needs one, and each \
             data-parallel rank of an engine. Those of removed holders become free soon: try again, and if that does \
             not help, stop some engines",
            max = self.limits.holders,
        )
        .into())
    }

    /// Total encoded size of all specs after one of `old` bytes is replaced by one of `new` bytes. Refused if it
    /// exceeds [`Limits::SPECS_BYTES_MAX`].
    pub(crate) fn room_for_specs(&self, old: usize, new: usize) -> Result<usize, Refusal> {
        let bytes = self.specs_bytes - old + new;
        if bytes <= Limits::SPECS_BYTES_MAX {
            return Ok(bytes);
        }
        Err(format!(
            "descriptions of nodes, endpoints and contracts would take {bytes} bytes, at most {max}: shorten labels, \
             aliases or URLs",
            max = Limits::SPECS_BYTES_MAX,
        )
        .into())
    }
}
