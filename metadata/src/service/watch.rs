//! Serves watches: sends a snapshot or resumes from an index, then sends changes as they are applied, and heartbeats.

mod audience;
mod filter;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;
use weft_metadata_proto::v1::{BlockList, CutOff, WatchFilter, WatchItem, WatchRequest};
use weft_metadata_state::Accounts;
use weft_transport::{Peer, Publisher, Refusal, RefusalCode};
use weft_types::Roster;

use self::audience::Audience;
use self::filter::Filter;
use super::STALL_MAX;
use crate::group::Group;
use crate::machine::feed::{ENTRIES_MAX, Progress, ResumeError, size};
use crate::metrics::Metrics;

/// Maximum number of watchers that receive a snapshot of the directory at the same time, and likewise for snapshots of
/// the accounts alone. Each holds a frozen state, which costs memory as the directory changes.
const SNAPSHOTS_MAX: usize = 4;

/// Maximum time that a watcher waits for its snapshot to begin. A follower waits three seconds for a silent member; if
/// it is refused earlier, it tries the next member at once, so that all followers get their snapshot sooner.
const PERMIT_WITHIN: Duration = Duration::from_secs(1);

/// Maximum number of items taken from the feed at a time.
const ITEMS_MAX: usize = 64;

/// Size from which on a piece of a snapshot's accounts is sent. Even if the largest lease comes last, the piece takes
/// only a third of a message.
const ACCOUNTS_BYTES_MAX: usize = 256 << 10;

/// Maximum time that a member waits to reach the index from which a watcher wants to resume. A follower normally lags
/// by milliseconds. A member that was cut off for longer sends a snapshot, which is older than the watcher's state, but
/// correct for this member.
const RESUME_WAIT: Duration = Duration::from_millis(500);

/// Time for a watcher to read why its watch ends. It closes the watch once it has.
const CUT_OFF_READ_WITHIN: Duration = Duration::from_millis(500);

/// Serves watches.
#[derive(Debug)]
pub(crate) struct Watches {
    group: Group,
    snapshots: Semaphore,
    /// Permits for snapshots of the accounts alone. They are separate, so that nodes do not wait for routers, whose
    /// snapshots are much larger.
    accounts: Semaphore,
    metrics: Metrics,
    /// Tracks the watches, so that closing waits until each watcher was sent the reason.
    tasks: TaskTracker,
    closing: CancellationToken,
}

/// Why a watch ends.
enum End {
    /// The watch is cut off; the reason is sent as its last item if possible.
    CutOff(CutOff),
    /// Too many watchers receive a snapshot.
    Busy,
    /// The watcher does not read.
    Stalled,
    /// The watcher is gone.
    Gone,
}

impl Watches {
    pub(crate) fn new(group: Group, metrics: Metrics, tasks: TaskTracker, closing: CancellationToken) -> Self {
        let [snapshots, accounts] = std::array::from_fn(|_| Semaphore::new(SNAPSHOTS_MAX));
        Self { group, snapshots, accounts, metrics, tasks, closing }
    }

    /// Serves one watch to its end.
    pub(crate) async fn serve(
        self: Arc<Self>,
        peer: Peer,
        request: WatchRequest,
        publisher: Publisher<WatchItem>,
    ) -> Result<(), Refusal> {
        let _watching = (self.metrics.watching(), self.tasks.token());
        let audience = Audience::of(&peer, request.scope)?;
        if let Some(many) =
            request.filter.as_ref().map(|asked| asked.models.len()).filter(|len| *len > WatchFilter::MODELS_MAX)
        {
            let max = WatchFilter::MODELS_MAX;
            return Err(Refusal::new(
                RefusalCode::BadRequest,
                format!("a filter of {many} models: at most {max} are accepted; watch without a filter"),
            ));
        }
        let mut watch =
            Watch { watches: &self, publisher, audience, filter: None, position: 0, silent_since: Instant::now() };
        let Err(end) = watch.run(request).await;
        watch.end(end).await
    }
}

struct Watch<'a> {
    watches: &'a Watches,
    publisher: Publisher<WatchItem>,
    audience: Audience,
    /// Set if the watch is restricted to some models.
    filter: Option<Filter>,
    /// Log index up to which all changes were sent.
    position: u64,
    /// When the last item was sent.
    silent_since: Instant,
}

impl Watch<'_> {
    async fn run(&mut self, request: WatchRequest) -> Result<!, End> {
        let resumed = match request.resume {
            Some(index) => self.resume(index, request.filter.as_ref()).await?,
            None => false,
        };
        let mut progress = self.watches.group.machine.feed().progress();
        if !resumed {
            self.snapshot(request.filter.as_ref()).await?;
            // A member that is joining has contact with the leader too, but its directory may still be empty.
            tokio::select! {
                () = self.watches.group.votes() => {}
                () = self.watches.closing.cancelled() => return Err(End::CutOff(CutOff::Closing)),
                () = self.publisher.closed() => return Err(End::Gone),
            }
            // The watcher accepts the snapshot only after a heartbeat, which shows that this member knows a leader.
            let reached = *progress.borrow_and_update();
            self.heartbeat(reached).await?;
        }
        loop {
            let reached = *progress.borrow_and_update();
            let more = self.catch_up(reached).await?;
            let heartbeat = self.silent_since + WatchItem::HEARTBEAT_EVERY;
            // For a long time there may be only changes that are not sent to this watcher.
            if heartbeat <= Instant::now() {
                self.heartbeat(reached).await?;
            }
            if more {
                continue;
            }
            let heartbeat = self.silent_since + WatchItem::HEARTBEAT_EVERY;
            tokio::select! {
                biased;
                () = self.watches.closing.cancelled() => return Err(End::CutOff(CutOff::Closing)),
                _ = progress.changed() => {}
                () = tokio::time::sleep_until(heartbeat) => {
                    self.heartbeat(reached).await?;
                }
                () = self.publisher.closed() => return Err(End::Gone),
            }
        }
    }

    /// Tries to resume the watch from `index`. `false`: the watcher needs a snapshot.
    async fn resume(&mut self, index: u64, asked: Option<&WatchFilter>) -> Result<bool, End> {
        let feed = self.watches.group.machine.feed();
        let mut progress = feed.progress();
        let behind = timeout(RESUME_WAIT, progress.wait_for(|progress| progress.index >= index)).await;
        let here = behind.is_ok_and(|waited| waited.is_ok());
        if !here || feed.after(index, 0).is_err() {
            return Ok(false);
        }
        if let Some(asked) = asked {
            let state = self.watches.group.machine.state();
            let Ok(missed) = feed.after(index, usize::MAX) else { return Ok(false) };
            self.filter = Filter::resume(asked, state.directory.roster(), state.index(), &missed);
            if self.filter.is_none() {
                return Ok(false);
            }
        }
        self.position = index;
        self.send(&WatchItem::Resumed).await?;
        Ok(true)
    }

    async fn snapshot(&mut self, asked: Option<&WatchFilter>) -> Result<(), End> {
        self.position = match self.audience.includes_directory() {
            true => self.directory(asked).await?,
            false => self.accounts_alone().await?,
        };
        self.watches.metrics.watch_snapshots.inc();
        self.send(&WatchItem::SnapshotEnd).await
    }

    /// Sends a snapshot of the directory, and returns its log index.
    async fn directory(&mut self, asked: Option<&WatchFilter>) -> Result<u64, End> {
        let watches = self.watches;
        let _permit = acquire(&watches.snapshots).await?;
        let (directory, index) = {
            let mut state = watches.group.machine.state_mut();
            (state.directory.freeze(), state.index())
        };
        self.send(&WatchItem::SnapshotBegin { index, roster: directory.roster().clone() }).await?;
        self.accounts(directory.accounts()).await?;
        let mut filter = asked.map(|asked| Filter::new(asked, directory.roster(), index));
        let visible = |run| match &mut filter {
            Some(filter) => filter.run(run),
            None => Some(run),
        };
        for blocks in BlockList::pieces(directory.into_blocks().filter_map(visible)) {
            self.send(&WatchItem::SnapshotBlocks(blocks)).await?;
        }
        self.filter = filter;
        Ok(index)
    }

    /// Sends a snapshot of the accounts alone, and returns its log index.
    async fn accounts_alone(&mut self) -> Result<u64, End> {
        let watches = self.watches;
        let _permit = acquire(&watches.accounts).await?;
        let (accounts, index) = {
            let state = watches.group.machine.state();
            (state.directory.accounts().clone(), state.index())
        };
        self.send(&WatchItem::SnapshotBegin { index, roster: Roster::default() }).await?;
        self.accounts(&accounts).await?;
        Ok(index)
    }

    async fn accounts(&mut self, accounts: &Accounts) -> Result<(), End> {
        let mut piece = Vec::new();
        let mut bytes = 0;
        let audience = self.audience;
        for change in accounts.as_changes().filter_map(|change| audience.change(&change)) {
            bytes += size(&change);
            piece.push(change);
            if bytes >= ACCOUNTS_BYTES_MAX {
                self.send(&WatchItem::SnapshotAccounts(std::mem::take(&mut piece))).await?;
                bytes = 0;
            }
        }
        if piece.is_empty() { Ok(()) } else { self.send(&WatchItem::SnapshotAccounts(piece)).await }
    }

    /// Sends the next changes that were applied up to `reached`. `true`: there may be more.
    async fn catch_up(&mut self, reached: Progress) -> Result<bool, End> {
        let items = self.watches.group.machine.feed().after(self.position, ITEMS_MAX).map_err(|behind| {
            End::CutOff(match behind {
                ResumeError::Lagged => CutOff::Lagged { entries_max: u32::try_from(ENTRIES_MAX).unwrap_or(u32::MAX) },
                ResumeError::Jumped => CutOff::Jumped,
            })
        })?;
        for item in &items {
            let visible = match (self.audience.item(item), &mut self.filter) {
                (Some(visible), Some(filter)) => filter.item(visible).map_err(End::CutOff)?,
                (visible, _) => visible,
            };
            if let Some(visible) = visible {
                self.send(&visible).await?;
            }
            if let WatchItem::Changes { index, .. } = **item {
                self.position = index;
            }
        }
        if items.is_empty() {
            // All changes up to this index were in the feed before `reached` was published.
            self.position = self.position.max(reached.index);
        }
        Ok(!items.is_empty())
    }

    async fn heartbeat(&mut self, reached: Progress) -> Result<(), End> {
        self.silent_since = Instant::now();
        if self.watches.group.leader().is_none() {
            return Ok(());
        }
        self.send(&WatchItem::Heartbeat { index: self.position, at: reached.at }).await
    }

    async fn send(&mut self, item: &WatchItem) -> Result<(), End> {
        match timeout(STALL_MAX, self.publisher.publish(item)).await {
            Ok(Ok(())) => {
                self.silent_since = Instant::now();
                Ok(())
            }
            Ok(Err(_gone)) => Err(End::Gone),
            Err(_) => Err(End::Stalled),
        }
    }

    async fn end(mut self, end: End) -> Result<(), Refusal> {
        let cut_offs = &self.watches.metrics.watch_cut_offs;
        match end {
            End::Gone => Ok(()),
            End::Busy => {
                cut_offs.busy.inc();
                let message = format!(
                    "{SNAPSHOTS_MAX} watchers are already receiving a snapshot: try another member, or again later"
                );
                Err(Refusal::new(RefusalCode::Overloaded, message))
            }
            End::Stalled => {
                cut_offs.stalled.inc();
                info!("a watcher did not read for {STALL_MAX:?}: ending its watch");
                Err(Refusal::new(
                    RefusalCode::Overloaded,
                    format!("the watcher read nothing for {STALL_MAX:?}: watch again"),
                ))
            }
            End::CutOff(reason) => {
                let counter = match reason {
                    CutOff::Lagged { .. } => &cut_offs.lagged,
                    CutOff::Jumped => &cut_offs.jumped,
                    CutOff::Closing => &cut_offs.closing,
                    CutOff::Filter => &cut_offs.filter,
                };
                counter.inc();
                info!(?reason, position = self.position, "ending a watch");
                // Sending fails if the watcher is gone by now; then it needs no reason.
                if self.send(&WatchItem::CutOff(reason)).await.is_ok() {
                    // The connection may be closed right after this, and unread data would be lost.
                    let _ = timeout(CUT_OFF_READ_WITHIN, self.publisher.closed()).await;
                }
                Ok(())
            }
        }
    }
}

/// Waits for the permit to send a snapshot.
async fn acquire(permits: &Semaphore) -> Result<SemaphorePermit<'_>, End> {
    let permit = timeout(PERMIT_WITHIN, permits.acquire()).await.map_err(|_| End::Busy)?;
    Ok(permit.expect("the semaphore is never closed"))
}
