//! What a router needs to serve while no member answers, saved in a file: nodes, engines, tenants and the deny list.
//!
//! ```text
//!  0       8              16
//!  │ magic │ checksum u64 │ WatchItem::Changes, which make this state from an empty one
//! ```
//! Members send the same changes, so a router can also read what the release before it saved.
//!
//! Blocks and leases are left out: they change all the time, and a router can serve without them. It does not ask other
//! routers instead, since all of them may have been restarted.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::iter::once;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use weft_index::DirectoryChange;
use weft_index::layout::Reader;
use weft_metadata_proto::v1::WatchItem;
use weft_service::files::{open_own, replace};
use weft_types::codec::DecodeError;
use weft_types::rpc::Message;
use weft_types::{Checksum, Roster};

use super::{Follower, Session, Shared, Snapshot};
use crate::Accounts;
use crate::view::{Fault, View};

const MAGIC: [u8; 8] = *b"weftsav1";

/// Interval at which changes are saved.
const SAVE_EVERY: Duration = Duration::from_secs(2);

/// Maximum age of a saved state that is used. API keys that were removed since then are valid again, and new ones are
/// refused: a host that was away for longer waits for a member instead.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Longest wait for the file. If its file system hangs, the follower goes on without it.
const READ_WITHIN: Duration = Duration::from_secs(2);

impl Follower {
    /// Why the state cannot be saved in the client's [file](crate::MetadataClient::with_saved); `None`: it can.
    #[must_use]
    pub fn unsaved(&self) -> watch::Receiver<Option<String>> {
        self.shared.unsaved.subscribe()
    }
}

impl Shared {
    /// Saves nodes, engines and tenants in `file` whenever they have changed, until dropped.
    pub(super) async fn keep_saved(self: Arc<Self>, file: PathBuf) {
        loop {
            sleep(SAVE_EVERY).await;
            // While no member confirms the state, the file keeps its age.
            let reached = *self.reached.borrow();
            let confirmed = reached.filter(|_| self.last_contact.lock().elapsed() < SAVE_EVERY);
            let Some(index) = confirmed else { continue };
            let path = file.clone();
            let current = self.current.load_full();
            let saving = spawn_blocking(move || save(&path, index, &as_changes(&current.roster, &current.accounts)));
            let fault = match saving.await.unwrap_or_else(|failed| Err(io::Error::other(failed))) {
                Ok(()) => None,
                Err(error) => Some(format!(
                    "{} cannot be written, and a restart would need a metadata member that answers: {error}",
                    file.display()
                )),
            };
            self.unsaved.send_replace(fault);
        }
    }
}

impl Session<'_> {
    /// Starts with the state in the file, since no member answers. No changes can be applied to it: the next member has
    /// to send a snapshot.
    pub(super) async fn start_from(&mut self, path: PathBuf) {
        let file = path.display().to_string();
        let restored = find_in_time(path).await.and_then(|(age, index, state)| {
            let snapshot = self.restore(index, state).map_err(io::Error::other)?;
            Ok((age, snapshot))
        });
        match restored {
            Ok((age, snapshot)) => {
                if let Some(confirmed) = Instant::now().checked_sub(age) {
                    *self.shared.last_contact.lock() = confirmed;
                }
                let age = age.as_secs();
                warn!("no metadata member answers: engines and API keys are as {file} had them {age} s ago");
                self.incoming = Some(snapshot);
                self.install();
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => warn!("no metadata member answers, and {file} cannot be used: {error}"),
        }
    }

    fn restore(&self, index: u64, state: Vec<DirectoryChange>) -> Result<Snapshot, Fault> {
        let mut view = View::begin(Roster::default(), self.shared.budget, self.shared.models.as_ref())?;
        state.into_iter().try_for_each(|change| view.roster_change(change))?;
        (view.is_saved, view.inconsistent) = (true, true);
        Ok(Snapshot::of(index, view))
    }
}

/// The changes that make this state from an empty one.
fn as_changes(roster: &Roster, accounts: &Accounts) -> Vec<DirectoryChange> {
    let contracts = DirectoryChange::Contracts(roster.contracts.clone());
    let nodes = roster.nodes.iter().map(|(id, node)| DirectoryChange::Node(id.clone(), Some(node.clone())));
    let endpoints = roster.endpoints.iter().map(|(id, one)| DirectoryChange::Endpoint(id.clone(), Some(one.clone())));
    let tenants = accounts.tenants.iter().map(|(id, one)| DirectoryChange::Tenant(id.clone(), Some(one.clone())));
    let groups = accounts.groups.iter().map(|(id, group)| DirectoryChange::Group(id.clone(), Some(group.clone())));
    let revoked = accounts.revoked.iter().map(|serial| DirectoryChange::Revoked(serial.clone(), true));
    once(contracts).chain(nodes).chain(endpoints).chain(tenants).chain(groups).chain(revoked).collect()
}

/// Writes the state, unless the file has it already: then only the file's time is updated, which says when a member
/// last confirmed the state. Another router may use the same file.
fn save(path: &Path, index: u64, state: &[DirectoryChange]) -> io::Result<()> {
    if let Ok((file, _, saved)) = read(path)
        && saved == state
    {
        return file.set_modified(SystemTime::now());
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    // Only its owner can read it, since it has the tenants' salts.
    replace(path, &encode(index, state), 0o600)
}

async fn find_in_time(path: PathBuf) -> io::Result<(Duration, u64, Vec<DirectoryChange>)> {
    timeout(READ_WITHIN, spawn_blocking(move || find(&path))).await??
}

/// The saved state, with its age and its log index.
fn find(path: &Path) -> io::Result<(Duration, u64, Vec<DirectoryChange>)> {
    let (file, index, state) = read(path)?;
    let age = file.metadata()?.modified()?.elapsed().unwrap_or_default();
    match age > AGE_MAX {
        true => Err(io::Error::other(format!("it is {} h old", age.as_secs() / 3600))),
        false => Ok((age, index, state)),
    }
}

fn read(path: &Path) -> io::Result<(File, u64, Vec<DirectoryChange>)> {
    let mut file = open_own(path)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let (index, state) = decode(&bytes).map_err(io::Error::other)?;
    Ok((file, index, state))
}

fn encode(index: u64, state: &[DirectoryChange]) -> Vec<u8> {
    let item = WatchItem::Changes { index, changes: state.to_vec() }.encode();
    let checksum = Checksum::of(&item).get().to_le_bytes();
    [&MAGIC[..], &checksum[..], &item[..]].concat()
}

fn decode(bytes: &[u8]) -> Result<(u64, Vec<DirectoryChange>), DecodeError> {
    let mut reader = Reader::new(bytes, "saved state");
    let magic = reader.array::<8>()?;
    let checksum = reader.u64()?;
    let item = reader.bytes(reader.remaining())?;
    if magic != MAGIC {
        return Err(reader.malformed("another program or release wrote it"));
    }
    if Checksum::of(item).get() != checksum {
        return Err(reader.malformed("it is damaged"));
    }
    match WatchItem::decode(item)? {
        WatchItem::Changes { index, changes } => Ok((index, changes)),
        _ => Err(reader.malformed("it has no changes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_unchanged() {
        let bytes = encode(7, &[DirectoryChange::Contracts(Vec::new())]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        // Magic, checksum, and the item: its tag, the log index, and a change.
        let fields = ["7765667473617631", "32f90ae64152da2d", "0300000000000000", "0700000000000000", "050100000000"];
        assert_eq!(hex, fields.concat());
    }

    #[test]
    fn a_state_is_used_for_a_day_after_it_was_last_confirmed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state/saved");
        let state = [DirectoryChange::Contracts(Vec::new())];
        save(&path, 7, &state).unwrap();
        File::open(&path).unwrap().set_modified(SystemTime::now() - AGE_MAX - Duration::from_secs(60)).unwrap();
        assert_eq!(find(&path).unwrap_err().to_string(), "it is 24 h old");
        save(&path, 8, &state).unwrap();
        let (_, index, found) = find(&path).unwrap();
        assert_eq!((index, &found[..]), (7, &state[..]), "only the time is new");
    }

    #[test]
    fn a_damaged_file_or_one_of_another_kind_is_refused() {
        let state = [DirectoryChange::Contracts(Vec::new()), DirectoryChange::Revoked("5f".parse().unwrap(), true)];
        let bytes = encode(7, &state);
        assert_eq!(decode(&bytes).unwrap(), (7, state.to_vec()));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged).is_err(), "byte {at} is wrong");
            assert!(decode(&bytes[..at]).is_err(), "it ends after {at} bytes");
        }
    }
}
