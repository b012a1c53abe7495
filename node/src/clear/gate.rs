//! Keeps the drives of a node that starts out of use until they have had the clears that they have missed.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::Clears;
use crate::disk::Prepare;

/// Dropping it lets all drives pass as they are.
#[derive(Debug, Default)]
pub(crate) struct DriveGate(Vec<oneshot::Sender<Arc<Clears>>>);

impl DriveGate {
    /// What the drive in this folder has to do before it is used.
    pub(crate) fn hold(&mut self, folder: &Path) -> Prepare {
        let (sender, opened) = oneshot::channel();
        self.0.push(sender);
        let folder = folder.to_owned();
        Box::new(move |store| {
            if let Ok(clears) = opened.blocking_recv() {
                clears.prepare_drive(&folder, store);
            }
        })
    }

    /// Lets each drive pass once it has had the clears that the log has now.
    pub(crate) fn open(self, clears: &Arc<Clears>) {
        for sender in self.0 {
            // The drive may have failed.
            drop(sender.send(Arc::clone(clears)));
        }
    }
}
