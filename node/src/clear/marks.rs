//! The marks of this node's memory and drives, and when they are saved. A mark is ahead of its file until a restart can no
//! longer bring the dropped blocks back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_service::log_limit::OnceAMinute;
use weft_store::disk::DiskTier;

use super::log::ClearNumbers;
use super::mark::Mark;
use super::released::ReleasedRecord;
use crate::disk::Disk;
use crate::notices::NoticeSet;

/// Age of the daemon until which the mark of memory is not saved. Engines that have not returned yet would bring cleared
/// blocks to the next daemon. They try every two seconds.
const ENGINES_RETURN_WITHIN: Duration = Duration::from_secs(10);

/// Longest wait for a drive to record its removals, and then for a file. Otherwise, that is tried again later.
const SAVED_WITHIN: Duration = Duration::from_secs(1);

/// The folder of a drive; `None` for host memory.
pub(super) type Part = Option<PathBuf>;

/// Those of the parts that were opened.
#[derive(Debug)]
pub(super) struct Marks {
    state_dir: PathBuf,
    parts: Mutex<BTreeMap<Part, Versions>>,
    /// As the start has found it, and the widened clear of the notices then.
    found: (ReleasedRecord, Option<u64>),
    /// As it was last written. Locked while files are written.
    released: tokio::sync::Mutex<ReleasedRecord>,
    started: Instant,
    warnings: OnceAMinute,
}

#[derive(Debug)]
struct Versions {
    now: Mark,
    saved: Mark,
    /// Locked by the thread that writes the file, so that a device which hangs keeps only one.
    writing: Arc<Mutex<()>>,
}

impl Marks {
    /// Reads the mark of memory.
    pub(super) fn open(state_dir: &Path, notices: &NoticeSet) -> Self {
        let released = ReleasedRecord::read(state_dir);
        let marks = Self {
            state_dir: state_dir.to_owned(),
            parts: Mutex::default(),
            found: (released.clone(), notices.widened_clear()),
            released: released.into(),
            started: Instant::now(),
            warnings: OnceAMinute::default(),
        };
        marks.read(None);
        marks
    }

    /// Reads the mark of a part. Blocks the thread.
    pub(super) fn read(&self, part: Part) {
        let saved = Mark::read(part.as_ref().unwrap_or(&self.state_dir));
        let mut now = saved.clone();
        let (released, widened) = &self.found;
        released.add_to(&mut now, part.as_deref(), *widened);
        self.parts.lock().insert(part, Versions { now, saved, writing: Arc::default() });
    }

    /// Whether a part has had no clear at all, as when it is new.
    pub(super) fn is_blank(&self, part: &Part) -> bool {
        self.parts.lock().get(part).is_none_or(|versions| versions.now == Mark::default())
    }

    /// The clears of a log that a part has not had, the oldest first.
    pub(super) fn lacking(&self, part: &Part, numbers: &ClearNumbers) -> Vec<u64> {
        let mut parts = self.parts.lock();
        let Some(Versions { now, .. }) = parts.get_mut(part) else { return Vec::new() };
        if let Some(horizon) = numbers.horizon() {
            now.fold(horizon);
        }
        numbers.all().filter(|number| !now.has(*number)).collect()
    }

    /// Notes that a part has had these clears.
    pub(super) fn add(&self, part: &Part, numbers: &[u64]) {
        if let Some(versions) = self.parts.lock().get_mut(part) {
            versions.now.add(numbers.iter().copied());
        }
    }

    /// Saves the marks that have changed. Returns whether none is left. Those of drives that are not in use stay as they are.
    pub(super) async fn save(&self, disk: Option<&Arc<Disk>>, notices: &NoticeSet) -> bool {
        let mut written = self.released.lock().await;
        let mut released = written.clone();
        let mut are_saved = true;
        let parts: Vec<_> = self.parts.lock().keys().cloned().collect();
        for part in parts {
            let drive =
                disk.zip(part.as_ref()).and_then(|(disk, folder)| Some((Arc::clone(disk), disk.store_in(folder)?)));
            if part.is_some() && drive.is_none() {
                continue;
            }
            let is_saved = self.save_part(&part, drive).await;
            if is_saved {
                released.copy(&self.parts.lock()[&part].saved, part.as_deref(), notices);
            }
            are_saved &= is_saved;
        }
        if released != *written && !notices.clears.is_empty() {
            *written = released.clone();
            let state_dir = self.state_dir.clone();
            self.write(move || released.write(&state_dir).map(|()| true)).await;
        }
        are_saved
    }

    /// Returns whether the file has what the part had when this was called.
    async fn save_part(&self, part: &Part, drive: Option<(Arc<Disk>, Arc<DiskTier>)>) -> bool {
        let changed = self
            .parts
            .lock()
            .get(part)
            .filter(|one| one.now != one.saved)
            .map(|one| (one.now.clone(), Arc::clone(&one.writing)));
        let Some((mark, writing)) = changed else { return true };
        if part.is_none() && self.started.elapsed() < ENGINES_RETURN_WITHIN {
            return false;
        }
        let folder = part.clone().unwrap_or_else(|| self.state_dir.clone());
        let saved = mark.clone();
        let is_written = self.write(move || {
            let Some(_alone) = writing.try_lock() else { return Ok(false) };
            let is_settled = drive.is_none_or(|(disk, store)| disk.settled(&[store], SAVED_WITHIN));
            if is_settled { mark.write(&folder).map(|()| true) } else { Ok(false) }
        });
        let is_written = is_written.await;
        if is_written && let Some(versions) = self.parts.lock().get_mut(part) {
            versions.saved = saved;
        }
        is_written
    }

    async fn write(&self, write: impl FnOnce() -> Result<bool, String> + Send + 'static) -> bool {
        let Ok(Ok(written)) = timeout(2 * SAVED_WITHIN, spawn_blocking(write)).await else { return false };
        written.unwrap_or_else(|error| {
            if self.warnings.is_due() {
                tracing::warn!(error, "the next start will repeat some clears");
            }
            false
        })
    }
}
