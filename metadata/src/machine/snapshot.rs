//! Snapshots on disk. Each is one file, written and read as a stream; only the newest is used.
//!
//! ```text
//!  0          8      12        12+n   16+n
//!  ┌──────────┬──────┬─────────┬──────┬──────────────────────────────────────────┐
//!  │ WEFTSNP2 │ n    │ meta    │ CRC  │ the directory, with its own checksum     │
//!  │          │ u32  │ n bytes │ u32  │ to the end of the file                   │
//!  └──────────┴──────┴─────────┴──────┴──────────────────────────────────────────┘
//! ```
//! The CRC is a CRC-32C over everything before it. The metadata is the last log id, the membership, and an id of the
//! file. The same bytes are sent to members that install the snapshot, and written to backups.

use std::io::{self, Read, Write};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_metadata_state::Directory;
use weft_types::codec;

use super::{FrozenState, State};
use crate::error::StoreError;
use crate::raft::mirror::{LogIdMirror, StoredMembershipMirror};
use crate::raft::{LogId, Snapshot, SnapshotMeta, StoredMembership};
use crate::volume::{FileReader, FileWriter, Volume, VolumeFile, temporary_name};

const MAGIC: &[u8; 8] = b"WEFTSNP2";
const PREFIX: &str = "snapshot-";
/// Maximum size of a snapshot: 16 GiB, thirty times what the default limit of 16 million blocks takes.
pub(crate) const BYTES_MAX: u64 = 16 << 30;
/// Maximum size of the metadata, enough for a group of several thousand members.
const META_BYTES_MAX: usize = 1 << 20;

/// A [`SnapshotMeta`] in the format used on disk and on the wire.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MetaMirror {
    last: Option<LogIdMirror>,
    membership: StoredMembershipMirror,
    id: String,
}

impl From<&SnapshotMeta> for MetaMirror {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id.map(Into::into),
            membership: (&meta.last_membership).into(),
            id: meta.snapshot_id.clone(),
        }
    }
}

impl From<MetaMirror> for SnapshotMeta {
    fn from(meta: MetaMirror) -> Self {
        Self { last_log_id: meta.last.map(Into::into), last_membership: meta.membership.into(), snapshot_id: meta.id }
    }
}

/// A snapshot as openraft passes it around: a file, and its loaded state if it came from the leader.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) on_disk: OnDisk,
    pub(crate) loaded: Option<LoadedSnapshot>,
}

/// A snapshot in the volume.
#[derive(Clone, Debug)]
pub(crate) struct OnDisk {
    /// Last log id and membership that it covers.
    pub(crate) meta: SnapshotMeta,
    /// May be read for any length of time: a newer snapshot removes its name, not its contents.
    pub(crate) file: Arc<dyn VolumeFile>,
}

/// A snapshot from the leader, checked and read into memory. Its file is durable, but has a temporary name until it is
/// installed. Only then does openraft purge the log that it covers.
#[derive(Debug)]
pub(crate) struct LoadedSnapshot {
    pub(crate) temporary: Temporary,
    pub(crate) state: State,
}

/// A file under a temporary name, removed when this is dropped unless it was renamed.
#[derive(Debug)]
pub(crate) struct Temporary {
    pub(crate) volume: Arc<dyn Volume>,
    pub(crate) name: String,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // This fails if the file was renamed. If it fails for another reason, the next start removes the file.
        let _ = self.volume.remove(&self.name);
    }
}

impl From<SnapshotFile> for Snapshot {
    fn from(snapshot: SnapshotFile) -> Self {
        let SnapshotMeta { last_log_id, last_membership, .. } = snapshot.on_disk.meta.clone();
        Self { meta: openraft::SnapshotMeta { last_log_id, last_membership }, snapshot }
    }
}

impl From<OnDisk> for Snapshot {
    fn from(on_disk: OnDisk) -> Self {
        SnapshotFile { on_disk, loaded: None }.into()
    }
}

/// File name of the snapshot of a log index.
pub(crate) fn name(index: u64) -> String {
    format!("{PREFIX}{index:016x}")
}

fn index_of(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index)
}

/// The log index in a file name; `None`: it is not a snapshot's.
fn index_in(file: &str) -> Option<u64> {
    let index = u64::from_str_radix(file.strip_prefix(PREFIX)?, 16).ok()?;
    (file == name(index)).then_some(index)
}

/// Indices of the snapshots in the volume, in order.
pub(crate) fn indices(volume: &dyn Volume) -> io::Result<Vec<u64>> {
    let mut indices: Vec<u64> = volume.names()?.iter().filter_map(|file| index_in(file)).collect();
    indices.sort_unstable();
    Ok(indices)
}

/// Metadata of a new snapshot, with a unique id. Members encode the same state as different bytes, so a transfer that
/// one member began must not be continued by another.
pub(crate) fn meta(applied: Option<LogId>, membership: StoredMembership) -> SnapshotMeta {
    let position = applied.map_or_else(|| "empty".to_owned(), |id| format!("{}-{}", id.leader_id, id.index));
    let name: u64 = crate::runtime::random();
    SnapshotMeta { last_log_id: applied, last_membership: membership, snapshot_id: format!("{position}-{name:016x}") }
}

/// Writes the part before the directory.
pub(crate) fn write_head(meta: &SnapshotMeta, out: &mut impl Write) -> io::Result<()> {
    let head = codec::encode(&MetaMirror::from(meta));
    let mut bytes = Vec::with_capacity(16 + head.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&u32::try_from(head.len()).map_err(io::Error::other)?.to_le_bytes());
    bytes.extend_from_slice(&head);
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    out.write_all(&bytes)
}

/// Writes a snapshot and makes it durable, then removes older ones. Returns it and its size in bytes.
pub(crate) fn save(volume: &dyn Volume, state: FrozenState) -> io::Result<(OnDisk, u64)> {
    let temporary = temporary_name(&name(state.index()));
    let file = volume.create(&temporary, 0)?;
    let mut writer = FileWriter::new(file.clone());
    let meta = state.write(&mut writer)?;
    let bytes = writer.finish()?;
    put_in_place(volume, &temporary, &meta)?;
    Ok((OnDisk { meta, file }, bytes))
}

/// Renames a complete and durable snapshot to its final name, then removes older ones.
pub(super) fn put_in_place(volume: &dyn Volume, temporary: &str, meta: &SnapshotMeta) -> io::Result<()> {
    let index = index_of(meta);
    volume.rename(temporary, &name(index))?;
    volume.sync()?;
    for older in indices(volume)?.into_iter().filter(|older| *older < index) {
        match volume.remove(&name(older)) {
            // Another snapshot that was put in place at the same time has removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    volume.sync()
}

/// Opens the newest snapshot. Call it only at start: while the member runs, the file may be removed between listing and
/// opening it.
fn newest(volume: &dyn Volume) -> Result<Option<OnDisk>, StoreError> {
    let listed = indices(volume).map_err(|source| StoreError::io("list", volume.locate(""), source))?;
    let Some(index) = listed.last() else { return Ok(None) };
    let name = name(*index);
    let file = volume.open(&name).map_err(|source| StoreError::io("open", volume.locate(&name), source))?;
    let reader = FileReader::new(file.clone());
    let meta = reader.map_err(|error| error.to_string()).and_then(|mut reader| read_head(&mut reader));
    match meta {
        Ok(meta) => Ok(Some(OnDisk { meta, file })),
        Err(reason) => Err(StoreError::Damaged { file: volume.locate(&name), offset: 0, reason }),
    }
}

/// Opens, checks and loads the newest snapshot.
pub(crate) fn load_newest(volume: &dyn Volume) -> Result<Option<(OnDisk, State)>, StoreError> {
    let Some(found) = newest(volume)? else { return Ok(None) };
    let file_name = volume.locate(&name(index_of(&found.meta)));
    let reader = FileReader::new(found.file.clone());
    let reader = reader.map_err(|source| StoreError::io("read", file_name.clone(), source))?;
    let (_, state) = read(reader).map_err(|reason| StoreError::Damaged { file: file_name, offset: 0, reason })?;
    Ok(Some((found, state)))
}

/// Reads and checks a whole snapshot. The error describes what is wrong with it.
pub(crate) fn read(mut input: impl Read) -> Result<(SnapshotMeta, State), String> {
    let meta = read_head(&mut input)?;
    let directory = Directory::restore(input).map_err(|error| error.to_string())?;
    let state = State { directory, applied: meta.last_log_id, membership: meta.last_membership.clone() };
    Ok((meta, state))
}

/// Checks that a snapshot is whole, with little memory. Returns its log index.
pub(crate) fn verify(mut input: impl Read) -> Result<u64, String> {
    let meta = read_head(&mut input)?;
    Directory::verify(input).map_err(|error| error.to_string())?;
    Ok(meta.last_log_id.map_or(0, |id| id.index))
}

fn read_head(input: &mut impl Read) -> Result<SnapshotMeta, String> {
    let mut take = |len: usize| {
        let mut bytes = vec![0; len];
        input.read_exact(&mut bytes).map(|()| bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => "the file ends inside its head".to_owned(),
            _ => error.to_string(),
        })
    };
    let begin = take(12)?;
    if begin[..8] != *MAGIC {
        return Err("it does not begin as a snapshot of this release does ('WEFTSNP2')".to_owned());
    }
    let len = u32::from_le_bytes([begin[8], begin[9], begin[10], begin[11]]) as usize;
    if len > META_BYTES_MAX {
        return Err(format!("its head claims {len} bytes: at most {META_BYTES_MAX} expected"));
    }
    let meta = take(len)?;
    let crc = take(4)?;
    if crc != crc32c::crc32c_append(crc32c::crc32c(&begin), &meta).to_le_bytes() {
        return Err("the checksum of the head does not agree".to_owned());
    }
    let meta: MetaMirror = codec::decode(&meta).map_err(|error| error.to_string())?;
    Ok(meta.into())
}
