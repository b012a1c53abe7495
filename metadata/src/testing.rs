//! Members for the simulation (`tests/sim`). Everything is real except for the device, the network, the clock and the
//! random numbers.
//!
//! ```text
//!  Member ── Group, Service, Raft, log, machine (as in production)
//!     ├── Disk: a volume in memory that loses power, and may lie about syncing
//!     └── Fabric of a network in memory
//! ```
//! A simulation runs on one thread, in a current-thread runtime with a paused clock, and needs a [`Simulation`] that
//! lives as long as it runs.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use openraft::type_config::alias::EntryPayloadOf;
use openraft::{EntryPayload, ServerState};
use rand::RngExt;
use weft_metadata_state::{Applied, Directory};
use weft_transport::Fabric;
use weft_types::LogTime;
use weft_types::rpc::{Message, Method};

use crate::log::record::{self, Parsed};
use crate::member::{Running, log_settings};
use crate::membership_changes::is_half_made;
use crate::metrics::Metrics;
use crate::raft::{CommandBytes, Entry, LogId, Types, log_id, wire};
use crate::runtime::simulated;
use crate::store::{Owner, Store};
use crate::volume::crash::CrashVolume;
use crate::volume::{Volume, remove_temporaries};
use crate::{BindError, Config, StoreError};

/// A log record with any kind and payload, but valid checksums, since other records are refused early. For fuzzing.
#[must_use]
pub fn log_record(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    record::put_committed(&mut bytes, 1, log_id(1, 1, 1));
    let entry = Entry { log_id: log_id(1, 1, 2), payload: EntryPayload::Normal(CommandBytes(payload.to_vec().into())) };
    let start = record::put_entry(&mut bytes, 1, &entry);
    bytes[start + record::KIND_AT] = kind;
    record::mark_last(&mut bytes[start..]);
    bytes
}

/// Reads records until the first invalid one. Returns the number of records, and how many of them could be decoded.
#[must_use]
pub fn read_log(bytes: &[u8]) -> (usize, usize) {
    let segment = Bytes::copy_from_slice(bytes);
    let mut at = 0;
    let mut records = 0;
    let mut sound = 0;
    while let Parsed::Record { header, bytes } = record::parse(&segment[at..]) {
        let whole = segment.slice(at..at + bytes);
        sound += usize::from(record::entry(&header, &whole).is_ok() || record::purge_keeps(&header, &whole).is_ok());
        records += 1;
        at += bytes;
    }
    (records, sound)
}

/// Whether these bytes are a valid request or response of this Raft method.
#[must_use]
pub fn is_raft_message(method: u16, bytes: &[u8]) -> bool {
    fn either<M: Method>(bytes: &[u8]) -> bool {
        M::Request::decode(bytes).is_ok() || M::Response::decode(bytes).is_ok()
    }
    match method {
        wire::AppendEntries::ID => either::<wire::AppendEntries>(bytes),
        wire::Vote::ID => either::<wire::Vote>(bytes),
        wire::InstallSnapshot::ID => either::<wire::InstallSnapshot>(bytes),
        _ => false,
    }
}

/// While this value exists, members started on the current thread take random numbers from its seed, and run on no
/// other thread.
#[derive(Debug)]
pub struct Simulation {
    /// Makes the type neither `Send` nor `Sync`: the simulation is bound to its thread.
    _here: PhantomData<*const ()>,
}

/// The disk of a member. Cheap to clone; clones share the contents.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<CrashVolume>);

/// A member of the group.
#[derive(Debug)]
pub struct Member {
    running: Running,
}

/// An applied entry, as one member saw it.
#[derive(Debug)]
pub struct AppliedEntry<'a> {
    /// Index in the log.
    pub index: u64,
    /// Term of the entry.
    pub term: u64,
    /// Leader that proposed the entry.
    pub leader: u64,
    /// The encoded command; empty for Raft's own entries.
    pub command: &'a [u8],
    /// Result of applying the command; `None` for Raft's own entries.
    pub applied: Option<&'a Applied>,
    /// The directory's time after the entry.
    pub at: LogTime,
}

impl<'a> AppliedEntry<'a> {
    pub(crate) fn new(
        id: LogId,
        payload: &'a EntryPayloadOf<Types>,
        applied: Option<&'a Applied>,
        at: LogTime,
    ) -> Self {
        let command = if let EntryPayload::Normal(CommandBytes(bytes)) = payload { &bytes[..] } else { &[] };
        Self { index: id.index, term: id.leader_id.term, leader: id.leader_id.node_id, command, applied, at }
    }
}

/// Observer of everything that a member applies.
pub trait Observe: std::fmt::Debug + Send + Sync {
    /// An entry was applied.
    fn applied(&self, seen: &AppliedEntry<'_>);
    /// The member installed a snapshot of this index.
    fn jumped(&self, index: u64);
}

/// Raft state of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing {
    /// Current term.
    pub term: u64,
    /// Whether it considers itself the leader of this term.
    pub leads: bool,
    /// Index of the last entry applied.
    pub applied: u64,
    /// Whether Raft is still running.
    pub well: bool,
}

impl Simulation {
    /// Starts a simulation on the current thread.
    #[must_use]
    pub fn begin(seed: u64) -> Self {
        simulated::set(Some(seed));
        Self { _here: PhantomData }
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        simulated::set(None);
    }
}

impl Disk {
    /// Cuts the power after `operations` more operations: the next one is interrupted, and all later ones fail.
    pub fn cut_power_after(&self, operations: u32) {
        self.0.cut_power_after(operations);
    }

    /// Makes every sync report success without doing anything, also on disks returned by [`Disk::after_crash`].
    pub fn lie_about_syncs(&self) {
        self.0.lie_about_syncs();
    }

    /// The disk after a power cut: all synced data, and a random part of the rest.
    #[must_use]
    pub fn after_crash(&self, random: &mut impl RngExt) -> Self {
        Self(Arc::new(self.0.after_crash(random)))
    }
}

impl Member {
    /// Recovers the member from the disk and starts it.
    ///
    /// # Errors
    /// The disk has a state that no crash may leave.
    pub async fn start(
        config: &Config,
        fabric: Fabric,
        disk: &Disk,
        observer: impl Observe + 'static,
    ) -> Result<Self, BindError> {
        let metrics = Metrics::register(&prometheus::Registry::new());
        simulated::observe_next(Box::new(observer));
        remove_temporaries(&*disk.0).map_err(|source| StoreError::io("clean", disk.0.locate(""), source))?;
        let owner = Owner { cluster: "sim".to_owned(), member: config.member };
        let store = Store::open_on(disk.0.clone(), &owner, log_settings(config), metrics.clone())?;
        Ok(Self { running: Running::start(config, fabric, store, &metrics).await? })
    }

    /// The member's Raft state.
    #[must_use]
    pub fn standing(&self) -> Standing {
        let metrics = self.running.group.metrics();
        Standing {
            term: metrics.current_term,
            leads: metrics.state == ServerState::Leader,
            applied: self.running.group.machine.state().index(),
            well: metrics.running_state.is_ok(),
        }
    }

    /// Voters of the group, as known to this member.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<u64> {
        self.running.group.metrics().membership_config.membership().voter_ids().collect()
    }

    /// Whether the group has a member with this id, voter or learner, as known to this member.
    #[must_use]
    pub fn lists(&self, id: u64) -> bool {
        self.running.group.metrics().membership_config.membership().get_node(&id).is_some()
    }

    /// Whether the group is in a joint configuration, as known to this member.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        is_half_made(&self.running.group.metrics())
    }

    /// Calls `look` with the member's directory and its log index.
    pub fn directory<T>(&self, look: impl FnOnce(&Directory, u64) -> T) -> T {
        let state = self.running.group.machine.state();
        look(&state.directory, state.index())
    }

    /// Stops the member in an orderly way.
    pub async fn stop(self) {
        self.running.stop().await;
    }
}
