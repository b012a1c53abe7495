//! Disaster recovery: forms a new group from an old state while the member is stopped. The state comes from a backup,
//! or from the only remaining member when the majority is lost for good.
//!
//! It is unknown what the old group committed after that state, so the new group must not be confused with it. It has a
//! single member, with a new data directory id and group id (requests of old members are refused), a higher term, log
//! indices far beyond any that the old group reached (followers start over), and raised generations of all holders (old
//! reports are refused). Other members are added by `weft metadata add`, with empty directories.
//!
//! A recovery that is interrupted can be started again, and loses nothing:
//!
//! ```text
//!  files ──► recovering/, the file `member` last ──► new group beside it ──► recovering/ becomes before-…/
//! ```
//! While `recovering/` exists, no member starts in this directory. If it has the file `member`, the files beside it
//! belong to the new group and are removed; otherwise they are still those of the old one.

pub(crate) mod staged;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::io::{BufReader, Read};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use weft_transport::Identity;
use weft_types::MemberId;

use crate::config::Config;
use crate::error::StoreError;
use crate::log::{self, vote};
use crate::machine::{State, snapshot};
use crate::member::{self, BindError};
use crate::metrics::Metrics;
use crate::raft::{DiskId, MemberNode, Membership, RaftGroupId, StoredMembership, Vote, log_id};
use crate::store::{self, ASIDE_NAME, OWNER_NAME, Owner, Store};
use crate::volume::{DIRECTORY_MODE, Volume};

/// Size of the buffer for reading a backup.
const READ_BYTES: usize = 1 << 20;

/// Range from which the increase of generations is chosen: more than the number of times that a holder number can have
/// been granted since the backup. It is random, so that two restores of the same backup differ.
const GENERATIONS: std::ops::Range<u32> = 1 << 16..1 << 20;

/// Range from which the increase of log indices is chosen, in units of 2^32; random for the same reason.
const INDEX_LEAPS: std::ops::Range<u64> = 1..1 << 16;

/// Summary of the state in a backup or a new group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateSummary {
    /// Log index of the old state.
    pub index: u64,
    /// Members of the old group.
    pub members: Vec<(MemberId, SocketAddr)>,
    /// Number of distinct blocks in the old state. A new group lists none until its nodes report.
    pub blocks: u64,
    /// Number of engine replicas in the roster. They are kept.
    pub endpoints: usize,
    /// Folder to which the old files were moved.
    pub before: Option<PathBuf>,
}

/// Why a new group could not be formed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The configuration or the certificate is invalid.
    #[error(transparent)]
    Member(#[from] BindError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data directory already has the state of a member.
    #[error(
        "{0} holds a log, a vote or a snapshot: a backup is restored into an empty data directory; move it away first"
    )]
    NotEmpty(PathBuf),
    /// The backup cannot be used.
    #[error("{file} is not a usable backup: {reason}")]
    Backup {
        /// The backup file.
        file: PathBuf,
        /// Description of the problem.
        reason: String,
    },
    /// The data directory has no state to recover.
    #[error("{0} contains no state of a group: restore a backup instead")]
    Nothing(PathBuf),
    /// The folder is not that of a member.
    #[error("{0} is not the data directory of a member: pass its setting `data`")]
    NoMember(PathBuf),
}

/// Reads a whole backup and checks it.
///
/// # Errors
/// The backup cannot be read, or is not complete.
pub fn check_backup(file: &Path) -> Result<StateSummary, RecoveryError> {
    read(file).map(|state| describe(&state))
}

/// Checks that a backup with this `name` is whole, with little memory: this may run in the container of a member. Returns its log
/// index.
///
/// # Errors
/// The backup cannot be read, or is not complete.
pub fn verify_backup(name: &Path, backup: impl Read) -> Result<u64, RecoveryError> {
    snapshot::verify(backup).map_err(|reason| RecoveryError::Backup { file: name.to_owned(), reason })
}

/// Creates the first member of a new group from a backup, in an empty data directory.
///
/// # Errors
/// The directory is in use, or the backup is not complete.
pub fn restore(config: &Config, backup: &Path) -> Result<StateSummary, RecoveryError> {
    let owner = owner(config)?;
    let state = read(backup)?;
    let volume = store::open_volume(&config.data)?;
    if store::in_use(&*volume).map_err(|source| io("list", config, source))? {
        return Err(RecoveryError::NotEmpty(config.data.clone()));
    }
    let described = describe(&state);
    let term = state.applied.map_or(0, |id| id.leader_id.term);
    write_first_member(&*volume, &owner, config, state, term).map_err(|source| io("write into", config, source))?;
    Ok(described)
}

/// Creates the first member of a new group from the data directory of a stopped member, including its whole log. The
/// old files are moved to a folder in the data directory. A recovery that was interrupted starts over.
///
/// # Errors
/// The member is running, or its directory is damaged or empty.
pub fn recover(config: &Config) -> Result<StateSummary, RecoveryError> {
    let owner = owner(config)?;
    let volume = store::open_volume(&config.data)?;
    put_back(&*volume, &config.data).map_err(|source| io("put back what was moved aside in", config, source))?;
    // Check first: opening an empty directory would create a log and a vote, and no backup could be restored into it
    // any more.
    if !store::in_use(&*volume).map_err(|source| io("list", config, source))? {
        return Err(RecoveryError::Nothing(config.data.clone()));
    }
    let metrics = Metrics::register(&prometheus::Registry::new());
    let Store { volume, binding, log, machine } =
        Store::open_on(volume, &owner, member::log_settings(config), metrics)?;
    // It cannot be known whether the lost majority had committed the last entries of the log. If it had, they may have
    // been acknowledged, so all of them are applied.
    let applied = machine.state().applied;
    for entry in log.entries_after(applied.map(|id| id.index)).map_err(|source| io("read", config, source))? {
        machine.replay(entry)?;
    }
    let state = std::mem::take(&mut *machine.state_mut());
    let Some(last) = state.applied else { return Err(RecoveryError::Nothing(config.data.clone())) };
    let term = log.vote().map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term);
    drop((log, machine));

    let mut described = describe(&state);
    move_aside(&*volume, &config.data).map_err(|source| io("move aside in", config, source))?;
    write_first_member(&*volume, &owner, config, state, term).map_err(|source| io("write into", config, source))?;
    described.before = Some(keep_aside(&*volume, &config.data, binding.disk())?);
    Ok(described)
}

/// Gives the folder with the old files its final name, which completes a recovery.
fn keep_aside(volume: &dyn Volume, data: &Path, name: DiskId) -> Result<PathBuf, StoreError> {
    let before = data.join(format!("before-{name}"));
    let named = std::fs::rename(data.join(ASIDE_NAME), &before).and_then(|()| volume.sync());
    named.map_err(|source| StoreError::io("name the files from before", before.display().to_string(), source))?;
    Ok(before)
}

fn owner(config: &Config) -> Result<Owner, BindError> {
    config.check()?;
    let pem = config.identity.read()?;
    let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca)?;
    member::check_identity(&identity, config.member)?;
    Ok(Owner { cluster: identity.me.cluster.to_string(), member: config.member })
}

fn read(file: &Path) -> Result<State, RecoveryError> {
    let unusable = |reason: String| RecoveryError::Backup { file: file.to_owned(), reason };
    let opened = File::open(file).map_err(|error| unusable(error.to_string()))?;
    snapshot::read(BufReader::with_capacity(READ_BYTES, opened)).map(|(_, state)| state).map_err(unusable)
}

fn describe(state: &State) -> StateSummary {
    let members = state.membership.nodes().map(|(id, node)| (MemberId::new(*id), node.addr)).collect();
    let directory = &state.directory;
    let index = state.index();
    let endpoints = directory.roster().endpoints.len();
    StateSummary { index, members, blocks: directory.index().len() as u64, endpoints, before: None }
}

/// Writes the files of the new group's only member. The snapshot is written last, since the group exists only once it
/// does.
fn write_first_member(
    volume: &dyn Volume,
    owner: &Owner,
    config: &Config,
    mut state: State,
    term: u64,
) -> std::io::Result<()> {
    let me = config.member.get();
    let term = term + 1;
    let disk = DiskId::draw();
    owner.write(volume, disk, Some(RaftGroupId(crate::runtime::random())))?;
    vote::save(volume, &Vote::new(term, me))?;
    log::create_first(volume, config.wal.segment.bytes()).map_err(std::io::Error::other)?;
    let leap = rand::random_range(INDEX_LEAPS) << 32;
    let id = log_id(term, me, state.index() + leap);
    let addr = config.addrs().find(|(id, _)| *id == config.member).map_or(config.fabric, |(_, addr)| addr);
    let nodes = BTreeMap::from([(me, MemberNode { addr, disk })]);
    let membership = Membership::new(vec![BTreeSet::from([me])], nodes).expect("the voter has a node");
    state.applied = Some(id);
    state.membership = StoredMembership::new(Some(id), membership);
    state.directory.begin_new_group(rand::random_range(GENERATIONS));
    snapshot::save(volume, state.freeze()).map(drop)
}

fn move_aside(volume: &dyn Volume, data: &Path) -> std::io::Result<()> {
    let aside = data.join(ASIDE_NAME);
    DirBuilder::new().mode(DIRECTORY_MODE).create(&aside)?;
    volume.sync()?;
    let names = volume.names()?.into_iter().filter(|name| store::is_of_a_member(name));
    let (owner, others): (Vec<String>, Vec<String>) = names.partition(|name| name == OWNER_NAME);
    move_files(&others, data, &aside)?;
    move_files(&owner, data, &aside)
}

/// Restores the old files if a recovery was interrupted.
fn put_back(volume: &dyn Volume, data: &Path) -> std::io::Result<()> {
    let aside = data.join(ASIDE_NAME);
    if !aside.try_exists()? {
        return Ok(());
    }
    let names = std::fs::read_dir(&aside)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = names.collect::<std::io::Result<Vec<String>>>()?;
    let (owner, others): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| name == OWNER_NAME);
    if !owner.is_empty() {
        for name in volume.names()?.iter().filter(|name| store::is_of_a_member(name)) {
            volume.remove(name)?;
        }
        volume.sync()?;
    }
    move_files(&owner, &aside, data)?;
    move_files(&others, &aside, data)?;
    std::fs::remove_dir(&aside)?;
    volume.sync()
}

/// Moves files between folders. Durable when this returns.
fn move_files(names: &[String], from: &Path, to: &Path) -> std::io::Result<()> {
    for name in names {
        std::fs::rename(from.join(name), to.join(name))?;
    }
    File::open(to)?.sync_all()?;
    File::open(from)?.sync_all()
}

fn io(operation: &'static str, config: &Config, source: std::io::Error) -> StoreError {
    StoreError::io(operation, config.data.display().to_string(), source)
}
