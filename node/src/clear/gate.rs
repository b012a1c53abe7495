//! Keeps the drives of a node that starts out of use until it knows which clears they have missed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tokio::sync::oneshot;

use super::Selection;
use crate::disk::Prepare;

/// Dropping it lets all drives pass as they are.
#[derive(Debug, Default)]
pub(crate) struct DriveGate(BTreeMap<PathBuf, oneshot::Sender<Vec<Selection>>>);

impl DriveGate {
    /// What the drive in this folder has to do before it is used.
    pub(crate) fn hold(&mut self, folder: &Path) -> Prepare {
        let (sender, missed) = oneshot::channel();
        self.0.insert(folder.to_owned(), sender);
        Box::new(move |store| {
            for selection in missed.blocking_recv().unwrap_or_default() {
                selection.drop_from(store);
            }
        })
    }

    /// Lets each drive pass once it has dropped these blocks.
    pub(super) fn open(self, mut missed: BTreeMap<PathBuf, Vec<Selection>>) {
        for (folder, sender) in self.0 {
            // The drive may have failed.
            drop(sender.send(missed.remove(&folder).unwrap_or_default()));
        }
    }
}
