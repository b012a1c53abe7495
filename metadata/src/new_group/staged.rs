//! A restore where nobody can reach the files of a stopped member, as in a pod. The backup is staged in the data directory
//! of each member while it runs, and takes effect at its next start:
//!
//! ```text
//!  the lowest id:  waits until no other member has a group ──► moves its files aside ──► forms the new group
//!  the others:     move their files aside ──► are added, as after any restore
//! ```
//! So a member that was left out cannot keep the old group alive beside the new one. The staged file is removed last: a start
//! that is interrupted begins anew.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use tracing::{info, warn};
use weft_transport::{Credentials, Fabric, Profile};

use super::{RecoveryError, io, keep_aside, move_aside, owner, put_back, read, verify_backup, write_first_member};
use crate::config::Config;
use crate::configured_members::ConfiguredMembers;
use crate::error::StoreError;
use crate::member::BindError;
use crate::raft::DiskId;
use crate::raft::hello::{Hello, HelloRequest};
use crate::raft::network::target;
use crate::store::{self, OWNER_NAME};

/// The staged backup, in the data directory.
const STAGED_NAME: &str = "restore.weft";
/// Longest wait for another member, and the pause before it is asked again.
const ASK_WITHIN: Duration = Duration::from_secs(1);

/// Stages a backup with this `name` in the data directory of a member, which may be running. Returns its log index.
///
/// # Errors
/// This is no data directory, or the backup is not complete. Nothing is staged then.
pub fn stage_restore(data: &Path, name: &Path, mut backup: impl Read) -> Result<u64, RecoveryError> {
    if !data.join(OWNER_NAME).exists() {
        return Err(RecoveryError::NoMember(data.to_owned()));
    }
    let partial = data.join(STAGED_NAME).with_extension("partial");
    let failed = |source| StoreError::io("write", partial.display().to_string(), source);
    let mut copy = || {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        io::copy(&mut backup, &mut file)?;
        file.sync_all()?;
        File::open(&partial)
    };
    let verified = copy().map_err(|error| failed(error).into()).and_then(|file| verify_backup(name, file));
    let index = verified.inspect_err(|_| drop(fs::remove_file(&partial)))?;
    fs::rename(&partial, data.join(STAGED_NAME)).and_then(|()| File::open(data)?.sync_all()).map_err(failed)?;
    Ok(index)
}

/// Carries out the restore that is staged, if there is one.
pub(crate) async fn complete(config: &Config, credentials: &Credentials) -> Result<(), BindError> {
    if !config.data.join(STAGED_NAME).exists() {
        return Ok(());
    }
    let members = ConfiguredMembers::new(config);
    let is_first = members.all().keys().next() == Some(&config.member.get());
    if is_first {
        let metrics = weft_transport::Metrics::register(&prometheus::Registry::new());
        let fabric = Fabric::bind(SocketAddr::new(config.fabric.ip(), 0), Profile::Control, credentials, metrics)?;
        members.clone().look_up_unknown().await;
        for (member, addr) in members.all().into_iter().skip(1).filter_map(|(id, addr)| Some((id, addr?))) {
            until_empty(&fabric, member, addr).await;
        }
        fabric.close().await;
    }
    let config = config.clone();
    let replaced =
        tokio::task::spawn_blocking(move || replace_files(&config, is_first).map_err(|error| error.to_string()));
    replaced.await.map_err(|error| error.to_string()).flatten().map_err(BindError::Restore)
}

async fn until_empty(fabric: &Fabric, member: u64, addr: SocketAddr) {
    let is_empty = async || {
        fabric.call::<Hello>(&target(member, addr), &HelloRequest, ASK_WITHIN).await.is_ok_and(|reply| !reply.formed)
    };
    if !is_empty().await {
        warn!(member, "a restore waits for another member: stage the backup there, too, and restart it");
        while !is_empty().await {
            tokio::time::sleep(ASK_WITHIN).await;
        }
    }
}

fn replace_files(config: &Config, is_first: bool) -> Result<(), RecoveryError> {
    let staged = config.data.join(STAGED_NAME);
    let owner = owner(config)?;
    let state = is_first.then(|| read(&staged)).transpose()?;
    let volume = store::open_volume(&config.data)?;
    let failed = |source| io("restore a backup in", config, source);
    put_back(&*volume, &config.data).and_then(|()| move_aside(&*volume, &config.data)).map_err(failed)?;
    if let Some(state) = state {
        let term = state.applied.map_or(0, |id| id.leader_id.term);
        write_first_member(&*volume, &owner, config, state, term).map_err(failed)?;
    }
    let before = keep_aside(&*volume, &config.data, DiskId::draw())?;
    fs::remove_file(&staged).and_then(|()| volume.sync()).map_err(failed)?;
    info!(is_first, before = %before.display(), "left the old group for that of the staged backup");
    Ok(())
}
