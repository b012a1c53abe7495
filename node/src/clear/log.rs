//! The clear log: all clears of the cluster, kept for tiers that have missed them. Each is a file in the state directory.
//!
//! When the files take too much room, the oldest clears *expire*: only their numbers stay. So a tier that has missed one
//! knows that, although not what it named.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use weft_types::{ByteSize, Checksum};

use crate::checked_form::CheckedForm;
use crate::notices::ClearScope;

/// Most numbers: three months of one clear a minute. All of them fit into a message.
const NUMBERS_MAX: usize = 1 << 17;

/// Clears that stay in memory while the state directory takes no files: 64, of at most 2 MiB each.
const UNWRITTEN_MAX: usize = 64;

/// The room that a file takes is a multiple of this.
const PAGE_BYTES: u64 = 4096;

const FORM: CheckedForm = CheckedForm { magic: "WEFTCLR1", kind: "clear" };

/// The numbers in a log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClearNumbers {
    pub(super) kept: BTreeSet<u64>,
    pub(super) expired: BTreeSet<u64>,
}

impl ClearNumbers {
    pub(super) fn all(&self) -> impl Iterator<Item = u64> {
        self.kept.union(&self.expired).copied()
    }

    /// The oldest number, if older ones may have been dropped.
    pub(super) fn horizon(&self) -> Option<u64> {
        self.all().next().filter(|_| self.kept.len() + self.expired.len() >= NUMBERS_MAX)
    }

    /// Whether the log would take this clear.
    pub(super) fn lacks(&self, number: u64) -> bool {
        !self.kept.contains(&number) && !self.expired.contains(&number) && self.horizon() < Some(number)
    }

    /// Equal for equal numbers, whichever have expired.
    pub(super) fn digest(&self) -> u64 {
        Checksum::of(&Vec::from_iter(self.all().flat_map(u64::to_le_bytes))).get()
    }
}

/// The log of this node. Methods that read or add clears block the thread.
#[derive(Debug)]
pub(crate) struct ClearLog {
    folder: PathBuf,
    bytes_max: u64,
    numbers: watch::Sender<ClearNumbers>,
    /// Locked while files are read or changed.
    files: Mutex<Files>,
}

#[derive(Debug, Default)]
struct Files {
    /// The room that each kept clear takes.
    sizes: BTreeMap<u64, u64>,
    bytes: u64,
    unwritten: BTreeMap<u64, ClearScope>,
}

impl ClearLog {
    /// Lists the files. What cannot be listed comes from other nodes again.
    pub(crate) fn open(state_dir: &Path, size: ByteSize) -> Self {
        let folder = state_dir.join("clear-log");
        let mut numbers = ClearNumbers::default();
        let mut files = Files::default();
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let Some(number) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            match entry.metadata().map_or(0, |file| file.len()) {
                0 => numbers.expired.insert(number),
                bytes => {
                    files.add(number, bytes);
                    numbers.kept.insert(number)
                }
            };
        }
        Self { folder, bytes_max: size.bytes(), numbers: watch::Sender::new(numbers), files: Mutex::new(files) }
    }

    /// Its numbers, whenever they change.
    pub(super) fn follow(&self) -> watch::Receiver<ClearNumbers> {
        self.numbers.subscribe()
    }

    /// Looks at its numbers.
    pub(super) fn with_numbers<T>(&self, look: impl FnOnce(&ClearNumbers) -> T) -> T {
        look(&self.numbers.borrow())
    }

    /// What a clear has named; `None` if it has expired. One whose file is damaged expires now.
    pub(super) fn read(&self, number: u64) -> Option<ClearScope> {
        let mut files = self.files.lock();
        if let Some(scope) = files.unwritten.get(&number) {
            return Some(scope.clone());
        }
        files.sizes.get(&number)?;
        let read = fs::read(self.file(number)).and_then(|bytes| FORM.decode(&bytes).map_err(io::Error::other));
        read.inspect_err(|error| {
            tracing::warn!(file = %self.file(number).display(), %error, "cannot read a clear: it counts as expired");
            self.expire(&mut files, number);
        })
        .ok()
    }

    /// Adds those of these clears that it lacks. `None` stands for one that has expired.
    ///
    /// # Errors
    /// A file could not be written. The log has the clear until the node stops, or until it is added again.
    pub(super) fn add(&self, clears: impl IntoIterator<Item = (u64, Option<ClearScope>)>) -> Result<(), String> {
        let mut files = self.files.lock();
        let mut outcome = Ok(());
        for (number, scope) in clears {
            if self.with_numbers(|numbers| numbers.lacks(number)) || files.unwritten.contains_key(&number) {
                outcome = outcome.and(self.add_one(&mut files, number, scope));
                self.trim(&mut files);
            }
        }
        let synced = outcome.and_then(|()| File::open(&self.folder)?.sync_all());
        synced.map_err(|error| format!("cannot write to {}: {error}", self.folder.display()))
    }

    fn add_one(&self, files: &mut Files, number: u64, scope: Option<ClearScope>) -> io::Result<()> {
        let Some(scope) = scope else {
            self.numbers.send_modify(|numbers| _ = numbers.expired.insert(number));
            return self.make_folder().and_then(|()| fs::write(self.file(number), []));
        };
        let bytes = FORM.encode(&scope);
        let written = self.write(number, &bytes);
        files.unwritten.remove(&number);
        match written {
            Ok(()) => files.add(number, bytes.len() as u64),
            Err(_) => _ = files.unwritten.insert(number, scope),
        }
        self.numbers.send_modify(|numbers| _ = numbers.kept.insert(number));
        written
    }

    /// Not by `weft_service::files::replace`, which lists the folder each time.
    fn write(&self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.make_folder()?;
        let next = self.folder.join("next");
        let mut file = File::create(&next)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(next, self.file(number))
    }

    fn trim(&self, files: &mut Files) {
        while files.bytes > self.bytes_max
            && let Some((&oldest, _)) = files.sizes.first_key_value()
        {
            self.expire(files, oldest);
        }
        if files.unwritten.len() > UNWRITTEN_MAX
            && let Some((&oldest, _)) = files.unwritten.first_key_value()
        {
            self.expire(files, oldest);
        }
        while let Some(oldest) = self.with_numbers(ClearNumbers::horizon) {
            // It stands for all earlier ones.
            self.expire(files, oldest);
            if self.with_numbers(|numbers| numbers.kept.len() + numbers.expired.len()) == NUMBERS_MAX {
                return;
            }
            self.numbers.send_modify(|numbers| _ = numbers.expired.remove(&oldest));
            _ = fs::remove_file(self.file(oldest));
        }
    }

    fn expire(&self, files: &mut Files, number: u64) {
        files.bytes -= files.sizes.remove(&number).unwrap_or(0);
        files.unwritten.remove(&number);
        self.numbers.send_if_modified(|numbers| numbers.kept.remove(&number) && numbers.expired.insert(number));
        // If this fails, the next start finds the clear again.
        _ = fs::write(self.file(number), []);
    }

    fn make_folder(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)
    }

    fn file(&self, number: u64) -> PathBuf {
        self.folder.join(number.to_string())
    }
}

impl Files {
    fn add(&mut self, number: u64, bytes: u64) {
        let room = bytes.next_multiple_of(PAGE_BYTES);
        self.sizes.insert(number, room);
        self.bytes += room;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(pins: u64) -> ClearScope {
        ClearScope { pins: Some(pins), ..ClearScope::default() }
    }

    fn add(log: &ClearLog, numbers: impl IntoIterator<Item = u64>) -> Result<(), String> {
        log.add(numbers.into_iter().map(|number| (number, Some(scope(number)))))
    }

    fn readable(log: &ClearLog) -> Vec<u64> {
        let numbers = log.with_numbers(|numbers| Vec::from_iter(numbers.all()));
        numbers.into_iter().filter_map(|number| log.read(number)?.pins).collect()
    }

    #[test]
    fn the_oldest_clears_expire_in_any_order_and_are_not_taken_again() {
        let folder = tempfile::tempdir().unwrap();
        let open = || ClearLog::open(folder.path(), ByteSize::from_bytes(2 * PAGE_BYTES));
        add(&open(), [2, 4, 1, 3]).unwrap();
        let log = open();
        add(&log, [1]).unwrap();
        assert_eq!(readable(&log), [3, 4]);
        assert_eq!(log.with_numbers(|numbers| numbers.expired.clone()), [1, 2].into());
    }

    #[test]
    fn a_clear_keeps_its_bytes_and_expires_when_they_are_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let log = ClearLog::open(folder.path(), ByteSize::from_mib(1));
        add(&log, [8, 9]).unwrap();
        let file = folder.path().join("clear-log/9");
        let mut bytes = fs::read(&file).unwrap();
        assert_eq!((&bytes[..8], &bytes[16..]), (&b"WEFTCLR1"[..], &[0, 0, 0, 1, 9][..]));
        bytes[20] ^= 1;
        fs::write(file, bytes).unwrap();
        assert_eq!(readable(&log), [8]);
        assert!(log.with_numbers(|numbers| numbers.expired.contains(&9)));
    }

    #[test]
    fn the_last_clears_stay_in_memory_while_no_file_can_be_written() {
        let folder = tempfile::tempdir().unwrap();
        let obstacle = folder.path().join("clear-log");
        fs::write(&obstacle, "").unwrap();
        let open = || ClearLog::open(folder.path(), ByteSize::from_mib(1));
        let log = open();
        assert!(add(&log, 0..=UNWRITTEN_MAX as u64).unwrap_err().contains("cannot write"));
        assert_eq!(readable(&log), Vec::from_iter(1..=UNWRITTEN_MAX as u64));
        fs::remove_file(obstacle).unwrap();
        add(&log, [7]).unwrap();
        assert_eq!(readable(&open()), [7]);
    }

    #[test]
    fn the_oldest_number_of_a_full_log_stands_for_the_earlier_ones() {
        let folder = tempfile::tempdir().unwrap();
        let log = ClearLog::open(folder.path(), ByteSize::from_mib(1));
        add(&log, [1, 2]).unwrap();
        log.numbers.send_modify(|numbers| numbers.expired.extend(4..NUMBERS_MAX as u64 + 2));
        add(&log, [3, 1]).unwrap();
        assert_eq!((readable(&log), log.with_numbers(ClearNumbers::horizon)), (vec![3], Some(2)));
        assert!(
            weft_types::codec::encode(&vec![u64::MAX; NUMBERS_MAX]).len() < weft_types::codec::CONTROL_BYTES_MAX / 2
        );
    }
}
