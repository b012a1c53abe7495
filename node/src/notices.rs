//! Notices: what every node has to know, even if it was down when it happened. They say which blocks are wrong, and what
//! operators have cleared last. Each node keeps all of them in its state directory, and [`spread`] takes them to the others.
//!
//! They are not in metadata: members of earlier releases stop at a log entry that they do not know, and nodes without
//! members need them too.

mod bucket_copy;
mod set;
mod spread;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tokio::sync::{Mutex, Notify, watch};
use tokio::task::spawn_blocking;
use weft_service::files::replace;

pub(crate) use self::set::{ClearScope, Condemnation, Doubt, Match, Mismatch, now_ms};
pub use self::set::{EngineStart, NoticeSet};
pub(crate) use self::spread::Spreader;
pub use self::spread::{ShareNotices, ShareRequest, ShareResponse};

/// The notices of this node.
#[derive(Debug)]
pub(crate) struct Notices {
    all: watch::Sender<Arc<NoticeSet>>,
    /// Those that were made here, and that the other nodes were not sent yet.
    unsent: parking_lot::Mutex<NoticeSet>,
    posted: Notify,
    file: PathBuf,
    /// What the file has. Locked while it is written.
    saved: Mutex<Arc<NoticeSet>>,
}

impl Notices {
    /// Reads the file. One that cannot be read is replaced by what other nodes have.
    pub(crate) fn open(state_dir: &Path) -> Arc<Self> {
        let file = state_dir.join("notices");
        let read = fs::read(&file).and_then(|bytes| NoticeSet::from_stored(&bytes).map_err(io::Error::other));
        let all = Arc::new(read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error,
                    "cannot read which blocks are wrong or cleared: only other nodes and the bucket can tell now");
            }
            NoticeSet::default()
        }));
        let saved = Mutex::new(Arc::clone(&all));
        Arc::new(Self { all: watch::Sender::new(all), unsent: Default::default(), posted: Notify::new(), file, saved })
    }

    /// All of them.
    pub(crate) fn all(&self) -> Arc<NoticeSet> {
        Arc::clone(&self.all.borrow())
    }

    /// All of them, whenever they change.
    pub(crate) fn follow(&self) -> watch::Receiver<Arc<NoticeSet>> {
        self.all.subscribe()
    }

    /// Adds notices that the other nodes get in another way.
    pub(crate) fn add(&self, news: NoticeSet) {
        if news.is_empty() {
            return;
        }
        self.all.send_if_modified(|all| {
            let mut merged = NoticeSet::clone(all);
            merged.merge(news);
            let is_new = merged != **all;
            *all = Arc::new(merged);
            is_new
        });
    }

    /// Adds notices, and has them sent to all other nodes.
    pub(crate) fn post(&self, news: NoticeSet) {
        if !news.is_empty() {
            self.unsent.lock().merge(news.clone());
            self.add(news);
            self.posted.notify_one();
        }
    }

    /// Writes the file, unless it is up to date.
    pub(crate) async fn save(&self) -> Result<(), String> {
        let mut saved = self.saved.lock().await;
        let all = self.all();
        if all != *saved {
            let file = self.file.clone();
            let bytes = all.to_stored();
            let written = spawn_blocking(move || replace(&file, &bytes, 0o600)).await;
            let written = written.unwrap_or_else(|error| Err(error.into()));
            written.map_err(|error| format!("cannot write {}: {error}", self.file.display()))?;
            *saved = all;
        }
        Ok(())
    }

    /// Writes the file after each change.
    pub(crate) async fn keep_saved(self: Arc<Self>) {
        let mut changes = self.follow();
        loop {
            if let Err(error) = self.save().await {
                tracing::warn!(
                    error,
                    "after a restart, only other nodes and the bucket can tell which blocks are wrong"
                );
            }
            // Never fails: `self` has the sender.
            _ = changes.changed().await;
        }
    }
}
