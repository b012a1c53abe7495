//! What a node remembers of its drives from one start to the next, in a file of its state directory: where they were
//! mounted, and what was left of their budget of writes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use weft_service::files::replace;
use weft_store::disk::WriteBudget;

use super::mounts::Mount;

/// Time between two saves. A node that is killed forgets the writes since the last one.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// The content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DriveRecord {
    pub(super) mounts: BTreeMap<PathBuf, Mount>,
    balance_days: f64,
    /// Seconds since 1970.
    saved_at: u64,
}

impl DriveRecord {
    pub(super) fn file(state_dir: &Path) -> PathBuf {
        state_dir.join("drives")
    }

    /// Reads the file. Without it, no drive is known, and the budget is whole.
    pub(super) fn read(file: &Path) -> Self {
        let read = std::fs::read(file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "cannot read what is known of the drives: taking them as they are");
            }
            Self::default()
        })
    }

    /// The budget, with what it has gained since it was saved.
    #[must_use]
    pub fn budget(&self) -> WriteBudget {
        let mut budget = WriteBudget::new(self.balance_days);
        budget.pass(now().saturating_sub(self.saved_at) as f64);
        budget
    }

    /// Saves it at once, now and then, and when the node stops.
    pub(super) async fn keep_saved(mut self, file: PathBuf, budget: impl Fn() -> WriteBudget, stop: CancellationToken) {
        let mut has_failed = false;
        loop {
            let is_last = stop.is_cancelled();
            self.balance_days = budget().balance_days();
            self.saved_at = now();
            let content = serde_json::to_vec(&self);
            let path = file.clone();
            let saved = spawn_blocking(move || replace(&path, &content?, 0o644))
                .await
                .unwrap_or_else(|error| Err(error.into()));
            if let (Err(error), false) = (&saved, has_failed) {
                tracing::warn!(file = %file.display(), %error, "cannot save what is known of the drives: the next start will not notice a missing one");
            }
            has_failed = saved.is_err();
            if is_last {
                return;
            }
            _ = timeout(SAVE_EVERY, stop.cancelled()).await;
        }
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
