//! Keeps the journal up to date with the table.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::file::Journal;
use super::log::Log;

/// Time between two saves. A node that is killed forgets the turns since the last one.
const EVERY: Duration = Duration::from_secs(1);
/// The same after a failure, when the whole table has to be written.
const EVERY_AFTER_FAILURE: Duration = Duration::from_secs(300);

/// Saves now and then, and a last time when the node stops.
pub(super) async fn keep_saved(mut journal: Journal, log: watch::Sender<Log>, stop: CancellationToken) {
    let mut pause = EVERY;
    let mut is_last = false;
    while !is_last {
        is_last = timeout(pause, stop.cancelled()).await.is_ok();
        let mut unsaved = None;
        log.send_if_modified(|log| {
            unsaved = log.take_unsaved(journal.is_spent(log.table.bytes()));
            false
        });
        let Some(unsaved) = unsaved else { continue };
        let Ok((saved, returned)) = spawn_blocking(move || (journal.save(unsaved), journal)).await else { return };
        journal = returned;
        pause = if saved.is_ok() { EVERY } else { EVERY_AFTER_FAILURE };
        if let Err(error) = saved {
            tracing::warn!(file = %journal.path.display(), %error,
                "cannot save conversations: after a restart, routers without `models` may miss cached chats");
        }
    }
}
