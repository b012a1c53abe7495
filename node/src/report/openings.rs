//! The newest *openings* of this node: for each prompt, the first block that its engine found nowhere, and so computed.
//!
//! Whatever reuses the new part of a prompt passes its opening. So a sampled tier lists it, and is found even if that part
//! is too short to have a landmark.
//!
//! The disk tier does not know where in a prompt a block is, so openings are kept in a file of the state directory: their
//! [names](BlockHash::name), the oldest first, in 8 little-endian bytes each. They are only hints, and any bytes are valid.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use weft_metadata_client::Allowance;
use weft_service::files::replace;
use weft_types::{BlockHash, ByteSize};

/// Bytes of a tier for each opening that is kept: 32 MiB, what a prompt of 1,000 new tokens takes in blocks of 2 MiB.
const TIER_BYTES_EACH: u64 = 32 << 20;

/// Openings that are kept for tiers of any size.
const KEPT_MIN: u64 = 1024;

/// Most memory that an opening takes, here and where it is listed, in bytes.
const MEMORY_EACH: u64 = 96;

/// Time between two saves. A node that is killed forgets the openings since the last one.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// The openings, in memory and in a file.
#[derive(Debug)]
pub(crate) struct Openings {
    file: PathBuf,
    names: Mutex<Names>,
}

/// A bounded set that forgets its oldest names.
#[derive(Debug)]
struct Names {
    all: LruCache<u64, ()>,
    max: usize,
    is_unsaved: bool,
}

impl Openings {
    /// Most memory that the openings of such a disk take, in bytes.
    pub(crate) fn memory(disk: ByteSize) -> u64 {
        kept(disk) * MEMORY_EACH
    }

    /// Reads the file, if there is one.
    pub(crate) fn open(state_dir: &Path, memory: ByteSize, disk: Option<ByteSize>) -> Arc<Self> {
        let tiers = ByteSize::from_bytes(memory.bytes() + disk.map_or(0, ByteSize::bytes));
        let file = state_dir.join("openings");
        let mut bytes = Vec::new();
        let read = File::open(&file).and_then(|file| file.take(8 * Allowance::OPENINGS_MAX).read_to_end(&mut bytes));
        if let Some(error) = read.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(file = %file.display(), %error,
                "cannot read where prompts on disk begin: if the directory lists a sample, peers miss some short ones");
        }
        let mut names = Names {
            max: usize::try_from(kept(tiers)).unwrap_or(usize::MAX),
            all: LruCache::unbounded(),
            is_unsaved: false,
        };
        bytes.as_chunks().0.iter().for_each(|name| names.insert(u64::from_le_bytes(*name)));
        names.is_unsaved = false;
        Arc::new(Self { file, names: Mutex::new(names) })
    }

    /// Notes that an engine has asked for a prompt, and got so many of its blocks. A single block is no prompt. The openings
    /// that it has passed stay, as their blocks do.
    pub(crate) fn note(&self, prompt: &[BlockHash], found: usize) {
        let mut names = self.names.lock();
        for block in prompt.iter().take(found) {
            names.all.promote(&block.name());
        }
        if let Some(opening) = prompt.get(found).filter(|_| prompt.len() > 1) {
            names.insert(opening.name());
        }
    }

    pub(super) fn contains(&self, block: &BlockHash) -> bool {
        self.names.lock().all.contains(&block.name())
    }

    /// Saves the openings now and then, and a last time when the node stops.
    pub(crate) async fn keep_saved(self: Arc<Self>, stop: CancellationToken) {
        let mut has_failed = false;
        loop {
            let is_last = timeout(SAVE_EVERY, stop.cancelled()).await.is_ok();
            let openings = Arc::clone(&self);
            let saved = spawn_blocking(move || openings.save()).await.unwrap_or_else(|error| Err(error.into()));
            if let (Err(error), false) = (&saved, has_failed) {
                tracing::warn!(file = %self.file.display(), %error,
                    "cannot save where prompts on disk begin: after a restart, peers may miss some short ones");
            }
            has_failed = saved.is_err();
            if is_last {
                return;
            }
        }
    }

    fn save(&self) -> io::Result<()> {
        let mut names = self.names.lock();
        if !std::mem::take(&mut names.is_unsaved) {
            return Ok(());
        }
        let bytes: Vec<[u8; 8]> = names.all.iter().rev().map(|(name, ())| name.to_le_bytes()).collect();
        drop(names);
        replace(&self.file, bytes.as_flattened(), 0o600).inspect_err(|_| self.names.lock().is_unsaved = true)
    }
}

impl Names {
    fn insert(&mut self, name: u64) {
        self.all.put(name, ());
        if self.all.len() > self.max {
            self.all.pop_lru();
        }
        self.is_unsaved = true;
    }
}

/// Number of openings that are kept for tiers of this size.
fn kept(tiers: ByteSize) -> u64 {
    (tiers.bytes() / TIER_BYTES_EACH).clamp(KEPT_MIN, Allowance::OPENINGS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::prefix;

    fn known(openings: &Openings, blocks: &[BlockHash]) -> Vec<usize> {
        (0..blocks.len()).filter(|at| openings.contains(&blocks[*at])).collect()
    }

    #[test]
    fn the_newest_openings_outlive_the_node_and_a_file_that_was_cut_keeps_the_whole_ones() {
        let folder = tempfile::tempdir().unwrap();
        let open = |gib: u64| Openings::open(folder.path(), ByteSize::from_mib(gib << 10), None);
        let blocks = prefix(3_000);
        let openings = open(64);
        for found in 0..=blocks.len() {
            openings.note(&blocks, found);
        }
        openings.note(&blocks[..1], 0);
        openings.save().unwrap();
        assert_eq!(known(&open(64), &blocks), (952..3_000).collect::<Vec<_>>());
        assert_eq!(known(&open(1), &blocks), (1_976..3_000).collect::<Vec<_>>(), "on a smaller disk");
        File::options().write(true).open(&openings.file).unwrap().set_len(21).unwrap();
        assert_eq!(known(&open(64), &blocks), [952, 953]);
    }
}
