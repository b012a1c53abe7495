//! Snapshots of the directory. The format is documented in `docs/metadata-format.md`.
//!
//! Blocks are written in memory order, so that a restored index keeps related blocks adjacent. Replicas with the same
//! state may differ in that order, and so in their snapshot bytes; their [`Directory::fingerprint`]s are equal.

mod input;

use std::io::{self, Read, Write};
use std::panic::resume_unwind;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;

use serde::{Deserialize, Serialize};
use weft_index::{Builder, Duplicate, Frozen, PrefixIndex, Run, layout};
use weft_types::codec::{self, DecodeError};
use weft_types::{Checksum, HolderId, LogTime, Roster, RunningChecksum};

use crate::accounts::Accounts;
use crate::digests::HolderDigests;
use crate::holder_numbers::{HolderNumbers, Life, Number};
use crate::{Directory, Limits, contracts};
use input::Input;

const MAGIC: [u8; 8] = *b"weft.dir";
const VERSION: u32 = 2;
/// Number of buffered bytes from which on the buffer is written out.
const PIECE_BYTES: usize = 256 << 10;
/// Number of blocks sent at a time to the thread that builds the index.
const PIECE_BLOCKS: u64 = 1 << 12;
/// Capacity of the channel to that thread, in pieces.
const PIECES_AHEAD_MAX: usize = 16;
/// Error when restoring a snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The bytes are not a snapshot at all.
    #[error("not a directory snapshot: it begins with {0:02x?}, expected 'weft.dir'")]
    Magic([u8; 8]),
    /// Written by a later release.
    #[error(
        "snapshot of format {found}: this release reads format {known}; run the release that wrote it, or a later one"
    )]
    Version {
        /// Format of the snapshot.
        found: u32,
        /// Format that this release reads.
        known: u32,
    },
    /// The checksum does not match: the snapshot was damaged after it was written.
    #[error("snapshot is damaged: checksum {expected} written, {got} found; restore another copy")]
    Checksum {
        /// Checksum at the end of the snapshot.
        expected: Checksum,
        /// Checksum computed over its bytes.
        got: Checksum,
    },
    /// Parts of the snapshot contradict each other.
    #[error("snapshot contradicts itself: {0}")]
    Inconsistent(&'static str),
    /// A part of the snapshot is malformed.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// Reading failed.
    #[error("snapshot cannot be read: {0}")]
    Read(io::Error),
}

/// Everything except time, accounts and blocks.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    limits: Limits,
    roster: Roster,
    numbers: Vec<Number>,
    sweep_position: u16,
    refused_blocks: u64,
}

/// The directory at one point in time, which can be written out while the directory itself keeps changing.
#[derive(Debug)]
pub struct FrozenDirectory {
    head: Head,
    log_time: LogTime,
    accounts: Accounts,
    blocks: Frozen,
}

impl Directory {
    /// Freezes the current state. Copies the roster and the accounts; blocks are copied only if they change before the
    /// frozen copy has been iterated.
    pub fn freeze(&mut self) -> FrozenDirectory {
        let head = self.head();
        let accounts = self.accounts.clone();
        FrozenDirectory { head, log_time: self.log_time, accounts, blocks: self.index.freeze() }
    }

    /// Encodes a snapshot. It includes entries of retired holders that are not swept yet, so that a restored replica
    /// sweeps exactly like one that applied the whole log.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let blocks = self.index.len();
        let runs = self.index.runs();
        write(&self.head(), self.log_time, &self.accounts, blocks, runs, &mut bytes).expect("memory takes every write");
        bytes
    }

    /// Checksum that is equal for equal states, whatever the order of blocks in memory.
    #[must_use]
    pub fn fingerprint(&self) -> Checksum {
        let mut sum = 0_u64;
        let mut block = Vec::new();
        for run in self.index.runs() {
            for key in &run.keys {
                block.clear();
                layout::write_run(&mut block, &run.holders, &[*key]);
                // A sum does not depend on the order of the blocks.
                sum = sum.wrapping_add(Checksum::of(&block).get());
            }
        }
        let mut bytes = codec::encode(&self.head());
        bytes.extend_from_slice(&self.log_time.as_micros().to_le_bytes());
        self.accounts.write(&mut bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        Checksum::of(&bytes)
    }

    fn head(&self) -> Head {
        Head {
            limits: self.limits,
            roster: self.roster.clone(),
            numbers: self.numbers.all().to_vec(),
            sweep_position: self.index.sweep_position(),
            refused_blocks: self.refused_blocks,
        }
    }

    /// Checks the version and the checksum of a snapshot, without the memory for its contents.
    ///
    /// # Errors
    /// As [`Directory::restore`].
    pub fn verify(from: impl Read) -> Result<(), SnapshotError> {
        Self::open(from)?.drain()
    }

    fn open<R: Read>(from: R) -> Result<Input<R>, SnapshotError> {
        let mut input = Input::new(from);
        let magic = input.array()?;
        if magic != MAGIC {
            return Err(SnapshotError::Magic(magic));
        }
        let found = u32::from_le_bytes(input.array()?);
        if found != VERSION {
            return Err(SnapshotError::Version { found, known: VERSION });
        }
        Ok(input)
    }

    /// Reads a snapshot to its end, as a stream.
    ///
    /// # Errors
    /// The bytes are not a snapshot, have another format version, are damaged, or cannot be read.
    pub fn restore(from: impl Read) -> Result<Self, SnapshotError> {
        let mut input = Self::open(from)?;
        let read = Self::restore_body(&mut input);
        match read {
            Err(SnapshotError::Read(error)) => Err(SnapshotError::Read(error)),
            // A damaged snapshot can fail in any way, so a checksum mismatch takes precedence over the original error.
            Err(other) => Err(input.drain().err().unwrap_or(other)),
            Ok((head, log_time, accounts, blocks)) => {
                input.finish()?;
                head.into_directory(log_time, accounts, blocks)
            }
        }
    }

    fn restore_body(input: &mut Input<impl Read>) -> Result<(Head, LogTime, Accounts, Blocks), SnapshotError> {
        let head_len = u32::from_le_bytes(input.array()?) as usize;
        let log_time = LogTime::from_micros(u64::from_le_bytes(input.array()?));
        let blocks = u64::from_le_bytes(input.array()?);
        let head: Head = codec::decode_part(input.bytes(head_len)?)?;
        let records = usize::try_from(u64::from_le_bytes(input.array()?)).unwrap_or(usize::MAX);
        let accounts = Accounts::read(input.bytes(records)?)?;
        let mut digests = HolderDigests::default();
        let built = thread::scope(|scope| {
            let (runs, read) = mpsc::sync_channel(PIECES_AHEAD_MAX);
            let building = scope.spawn(move || build(&read));
            read_runs(input, blocks, &head.numbers, &mut digests, &runs)?;
            drop(runs);
            Ok::<_, SnapshotError>(building.join().unwrap_or_else(|panic| resume_unwind(panic)))
        });
        let index = built?.map_err(|Duplicate(_)| SnapshotError::Inconsistent("a block is listed twice"))?;
        if index.len() as u64 != blocks {
            return Err(SnapshotError::Inconsistent("it has another number of blocks than it says"));
        }
        Ok((head, log_time, accounts, Blocks { index, digests }))
    }
}

/// The blocks of a snapshot.
struct Blocks {
    index: PrefixIndex,
    digests: HolderDigests,
}

impl Head {
    fn into_directory(
        self,
        log_time: LogTime,
        accounts: Accounts,
        Blocks { mut index, digests }: Blocks,
    ) -> Result<Directory, SnapshotError> {
        for (number, holder) in self.numbers.iter().zip((0..).map(HolderId::new)) {
            if number.life == Life::Retired {
                index.retire(holder);
            }
        }
        if !index.resume_sweep(self.sweep_position) {
            return Err(SnapshotError::Inconsistent("the sweep stands at a partition that does not exist"));
        }
        let numbers = HolderNumbers::restore(self.numbers, &self.roster.holders)
            .ok_or(SnapshotError::Inconsistent("the roster lists other holders than are granted"))?;
        let nodes: usize = self.roster.nodes.values().map(|node| codec::encode(node).len()).sum();
        let endpoints: usize = self.roster.endpoints.values().map(|endpoint| codec::encode(endpoint).len()).sum();
        Ok(Directory {
            log_time,
            limits: self.limits,
            specs_bytes: nodes + endpoints + contracts::encoded_bytes(&self.roster.contracts),
            roster: self.roster,
            numbers,
            index,
            digests,
            accounts,
            refused_blocks: self.refused_blocks,
        })
    }
}

impl FrozenDirectory {
    /// Nodes, endpoints, holders and contracts.
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.head.roster
    }

    /// Tenants, leases, the deny list, and the audit trail.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Writes the snapshot that [`Directory::snapshot`] would have returned at the time of the freeze.
    ///
    /// # Errors
    /// Writing to `out` failed.
    pub fn write(self, out: impl Write) -> io::Result<()> {
        write(&self.head, self.log_time, &self.accounts, self.blocks.len(), self.blocks, out)
    }

    /// The blocks of current holders, without entries of retired ones.
    pub fn into_blocks(self) -> impl Iterator<Item = Run> {
        let granted = self.head.roster.holders;
        self.blocks.filter_map(move |mut run| {
            run.holders.retain(|holder| granted.contains_key(holder));
            (!run.holders.is_empty()).then_some(run)
        })
    }
}

fn write(
    head: &Head,
    log_time: LogTime,
    accounts: &Accounts,
    blocks: usize,
    runs: impl Iterator<Item = Run>,
    mut out: impl Write,
) -> io::Result<()> {
    let head = codec::encode(head);
    let mut bytes = Vec::with_capacity(2 * PIECE_BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&u32::try_from(head.len()).expect("the roster's bound").to_le_bytes());
    bytes.extend_from_slice(&log_time.as_micros().to_le_bytes());
    bytes.extend_from_slice(&(blocks as u64).to_le_bytes());
    bytes.extend_from_slice(&head);
    accounts.write(&mut bytes);
    let mut sum = RunningChecksum::new();
    let mut put = |bytes: &mut Vec<u8>| {
        sum.update(bytes);
        out.write_all(bytes)?;
        bytes.clear();
        Ok::<_, io::Error>(sum.finish())
    };
    for run in runs {
        layout::write_run(&mut bytes, &run.holders, &run.keys);
        if bytes.len() >= PIECE_BYTES {
            put(&mut bytes)?;
        }
    }
    let checksum = put(&mut bytes)?;
    out.write_all(&checksum.get().to_le_bytes())
}

/// Reads `blocks` blocks, and sends them to the thread that builds the index.
fn read_runs(
    input: &mut Input<impl Read>,
    blocks: u64,
    numbers: &[Number],
    digests: &mut HolderDigests,
    to: &SyncSender<Vec<Run>>,
) -> Result<(), SnapshotError> {
    let mut read = 0;
    let mut piece = Vec::new();
    let mut piece_end = PIECE_BLOCKS;
    while read < blocks {
        let run = layout::read_run(&mut input.run()?)?;
        for holder in &run.holders {
            match numbers.get(holder.get() as usize).map(|number| number.life) {
                Some(Life::Granted { .. }) => digests.load(*holder, &run.keys),
                Some(Life::Retired) => {}
                Some(Life::Free) | None => {
                    return Err(SnapshotError::Inconsistent("a block is held by nobody the directory knows"));
                }
            }
        }
        read += run.keys.len() as u64;
        if read > PrefixIndex::BLOCKS_MAX as u64 {
            return Err(SnapshotError::Inconsistent("it lists more blocks than an index can have"));
        }
        piece.push(run);
        if read >= piece_end || read >= blocks {
            piece_end = read + PIECE_BLOCKS;
            to.send(std::mem::take(&mut piece)).expect("the index is built until no more comes");
        }
    }
    Ok(())
}

/// Builds an index from runs.
fn build(runs: &Receiver<Vec<Run>>) -> Result<PrefixIndex, Duplicate> {
    let mut index = Builder::default();
    for run in runs.iter().flatten() {
        index.run(&run.holders, &run.keys);
    }
    index.finish()
}

#[cfg(test)]
mod tests {
    use weft_types::Generation;

    use super::*;
    use crate::limits;

    #[test]
    fn a_snapshot_of_the_largest_roster_is_restored() {
        let roster = limits::largest::roster();
        let granted = Number { generation: Generation::new(u32::MAX), life: Life::Granted { reported: u64::MAX } };
        let head = Head {
            limits: Limits::default(),
            numbers: vec![granted; roster.holders.len()],
            roster: roster.clone(),
            sweep_position: 0,
            refused_blocks: u64::MAX,
        };
        let mut written = Vec::new();
        write(&head, LogTime::ZERO, &Accounts::default(), 0, std::iter::empty(), &mut written).unwrap();
        let restored = Directory::restore(&written[..]).unwrap();
        assert_eq!(*restored.roster(), roster);
        assert_eq!(restored.snapshot(), written);
    }
}
