//! Receives the leader's snapshot. Pieces are written to a temporary file in order, and each answer has the offset of
//! the next piece. An interrupted transfer is therefore resumed, and that of a newer snapshot starts from its
//! beginning.
//!
//! The snapshot is checked and loaded before it is passed to openraft, so a damaged one is refused without harm.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, OwnedMutexGuard};
use tracing::{info, warn};

use super::snapshot::{self, LoadedSnapshot, OnDisk, SnapshotFile, Temporary};
use crate::raft::SnapshotMeta;
use crate::runtime::blocking;
use crate::volume::{FileReader, TEMPORARY_SUFFIX, Volume, VolumeFile};

/// Receiver of snapshot pieces, for one snapshot at a time.
#[derive(Debug)]
pub(crate) struct Incoming {
    volume: Arc<dyn Volume>,
    partial: Arc<Mutex<Option<Partial>>>,
    /// Number of the next temporary file. Each snapshot gets its own, since one that is being installed keeps its file
    /// while the next is received.
    named: AtomicU64,
}

/// A partially received snapshot.
#[derive(Debug)]
struct Partial {
    meta: SnapshotMeta,
    bytes: u64,
    temporary: Temporary,
    file: Arc<dyn VolumeFile>,
    /// Offset of the next piece.
    next: u64,
}

/// A piece of a snapshot.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) meta: SnapshotMeta,
    /// Size of the whole snapshot.
    pub(crate) bytes: u64,
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
}

/// Result of receiving a piece.
#[derive(Debug)]
pub(crate) enum Taken {
    /// Continue at this offset.
    Next(u64),
    /// It was the last piece, and the snapshot is valid.
    Whole(Box<SnapshotFile>),
}

impl Incoming {
    pub(crate) fn new(volume: Arc<dyn Volume>) -> Self {
        Self { volume, partial: Arc::default(), named: AtomicU64::new(0) }
    }

    /// Receives a piece. Fails if the snapshot cannot be used.
    pub(crate) async fn take(self: Arc<Self>, piece: Piece) -> Result<Taken, String> {
        if piece.bytes > snapshot::BYTES_MAX || piece.offset.saturating_add(piece.data.len() as u64) > piece.bytes {
            let bytes = piece.bytes;
            let max = snapshot::BYTES_MAX;
            return Err(format!("a snapshot of {bytes} bytes, or a piece beyond its end: at most {max} are taken"));
        }
        // Pieces are written one after another. The blocking task holds the lock, so the piece is kept even if the
        // leader gives up before it is written.
        let kept = Arc::clone(&self.partial).lock_owned().await;
        let taking = blocking(move || self.take_blocking(kept, piece));
        taking.await.map_err(|error| error.to_string())?
    }

    fn take_blocking(&self, mut kept: OwnedMutexGuard<Option<Partial>>, piece: Piece) -> Result<Taken, String> {
        let io = |error: io::Error| format!("cannot keep the snapshot: {error}");
        let mut partial = match kept.take().filter(|partial| partial.is_of(&piece)) {
            Some(partial) => partial,
            None => self.begin(&piece).map_err(io)?,
        };
        if piece.offset == partial.next {
            partial.file.write_at(piece.offset, &piece.data).map_err(io)?;
            partial.next += piece.data.len() as u64;
            if partial.next == partial.bytes {
                return self.finish(partial).inspect_err(|reason| {
                    warn!(%reason, "the leader's snapshot is invalid, and not installed");
                });
            }
        }
        Ok(Taken::Next(kept.insert(partial).next))
    }

    fn begin(&self, piece: &Piece) -> io::Result<Partial> {
        let name = format!("received-{}{TEMPORARY_SUFFIX}", self.named.fetch_add(1, Ordering::Relaxed));
        info!(snapshot = piece.meta.snapshot_id, bytes = piece.bytes, "installing a snapshot from the leader");
        let file = self.volume.create(&name, piece.bytes)?;
        let temporary = Temporary { volume: self.volume.clone(), name };
        Ok(Partial { meta: piece.meta.clone(), bytes: piece.bytes, temporary, file, next: 0 })
    }

    fn finish(&self, partial: Partial) -> Result<Taken, String> {
        partial.file.sync().map_err(|error| error.to_string())?;
        let reader = FileReader::new(partial.file.clone()).map_err(|error| error.to_string())?;
        let (meta, state) = snapshot::read(reader)?;
        if meta != partial.meta {
            return Err("its head does not match the leader's announcement".to_owned());
        }
        let on_disk = OnDisk { meta, file: partial.file };
        let loaded = Some(LoadedSnapshot { temporary: partial.temporary, state });
        Ok(Taken::Whole(Box::new(SnapshotFile { on_disk, loaded })))
    }
}

impl Partial {
    fn is_of(&self, piece: &Piece) -> bool {
        self.meta == piece.meta && self.bytes == piece.bytes
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftStateMachine;
    use openraft::{EntryPayload, RaftSnapshotBuilder};

    use super::*;
    use crate::machine::Machine;
    use crate::metrics::Metrics;
    use crate::raft::{Entry, log_id};
    use crate::volume::crash::CrashVolume;

    #[tokio::test]
    async fn a_piece_is_kept_even_if_the_leader_gives_up() {
        let incoming = Arc::new(Incoming::new(Arc::new(CrashVolume::default())));
        let piece = |data: &[u8]| Piece { meta: SnapshotMeta::default(), bytes: 9, offset: 0, data: data.to_vec() };
        tokio::select! {
            biased;
            _ = incoming.clone().take(piece(b"abc")) => {}
            () = std::future::ready(()) => {}
        }
        let taken = incoming.take(piece(b"")).await;
        assert!(matches!(taken, Ok(Taken::Next(3))), "{taken:?}");
    }

    /// openraft then purges the log, and a member without a snapshot could not start again.
    #[tokio::test]
    async fn a_snapshot_is_in_place_once_it_is_installed() {
        let metrics = || Metrics::register(&prometheus::Registry::new());
        let mut leader = Machine::open(Arc::new(CrashVolume::default()), metrics()).unwrap();
        let entry = Entry { log_id: log_id(1, 1, 7), payload: EntryPayload::Blank };
        leader.apply(futures_util::stream::iter([Ok((entry, None))])).await.unwrap();
        let built = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let OnDisk { meta, file } = built.snapshot.on_disk;
        let mut data = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_at(0, &mut data).unwrap();

        let volume = Arc::new(CrashVolume::default());
        let mut follower = Machine::open(volume.clone(), metrics()).unwrap();
        let incoming = Arc::new(Incoming::new(volume.clone()));
        let piece = Piece { meta, bytes: data.len() as u64, offset: 0, data };
        let Ok(Taken::Whole(file)) = incoming.take(piece).await else { panic!("it came in one piece") };
        follower.install_snapshot(&built.meta, *file).await.unwrap();
        assert_eq!(snapshot::indices(&*volume).unwrap(), [7]);
        assert_eq!(follower.snapshot_index(), Some(7));
    }
}
