//! The follower: a task that watches one member at a time and keeps a [`View`] up to date.
//!
//! ```text
//!   watch ──► SnapshotBegin ─► a second view ─► SnapshotEnd ─► Heartbeat: published
//!        └──► Changes ───────► the published view, in place
//! ```
//!
//! The task owns the view and is its only writer; readers never wait for it. They see the old view until a snapshot is
//! complete, then the new one. A lost watch is resumed at the next member from the log index reached; that member sends
//! a snapshot if it no longer keeps the changes since then.
//!
//! A member without a leader may not belong to the group, or no longer, so its snapshot must not replace the view. Only
//! members that know a leader send heartbeats. A follower without any state accepts the newest of such snapshots once
//! it has tried all members, so that it can start while the group has no quorum. So does one that has only what it
//! [saved](MetadataClient::with_saved), unless that is newer.

mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};
use weft_index::{DirectoryChange, IndexReader, Match};
use weft_metadata_proto::v1::{CutOff, WatchFilter, WatchItem, WatchRequest, WatchScope, method};
use weft_transport::{CallError, Subscription};
use weft_types::{ByteSize, IndexKey, Roster};

use crate::attempts::Backoff;
use crate::client::target;
use crate::metrics::Ends;
use crate::snapshot::Snapshot;
use crate::view::{Fault, View};
use crate::{Accounts, FollowerMetrics, MetadataClient};

/// Timeout for opening a watch.
const OPEN_WITHIN: Duration = Duration::from_secs(2);

/// Time without an item after which another member is tried: 12 heartbeats, and longer than an election, during which
/// no member sends heartbeats.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Time for a member to show that it knows a leader after its snapshot is complete: two heartbeats.
const LED_WITHIN: Duration = Duration::from_millis(600);

/// A local copy of the directory, kept up to date by a task until all clones are dropped. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Follower {
    shared: Arc<Shared>,
    /// Stops the task when the last clone is dropped.
    _guard: Arc<DropGuard>,
}

#[derive(Debug)]
struct Shared {
    current: ArcSwap<Current>,
    roster: watch::Sender<Arc<Roster>>,
    accounts: watch::Sender<Arc<Accounts>>,
    scope: WatchScope,
    /// Models whose blocks are followed; `None`: all.
    models: Option<BTreeSet<String>>,
    /// Maximum size of one view's index in bytes.
    budget: Option<usize>,
    /// Number of distinct blocks.
    blocks: AtomicUsize,
    /// Log index of the view; `None` before the first snapshot.
    reached: watch::Sender<Option<u64>>,
    last_contact: Mutex<Instant>,
    /// Why the state cannot be saved, if so.
    unsaved: watch::Sender<Option<String>>,
    metrics: FollowerMetrics,
}

/// The view as seen by readers. It is replaced whenever anything but blocks changes. After a grant it is replaced
/// before the holder's blocks are added, so that readers never see blocks that are newer than the roster.
#[derive(Debug)]
struct Current {
    index: IndexReader,
    roster: Arc<Roster>,
    accounts: Arc<Accounts>,
}

impl Current {
    fn of(view: &View) -> Arc<Self> {
        let roster = Arc::clone(&view.roster);
        let accounts = Arc::clone(&view.accounts);
        Arc::new(Self { index: view.index.reader(), roster, accounts })
    }
}

impl Follower {
    /// Starts the task. `models` restricts the blocks to some models. `bytes` is the maximum size of the index,
    /// including that of a second view.
    pub(crate) fn start(
        client: MetadataClient,
        scope: WatchScope,
        models: Option<BTreeSet<String>>,
        bytes: Option<ByteSize>,
        metrics: FollowerMetrics,
    ) -> Self {
        // Half of it is reserved for the second view, which exists while a snapshot is received.
        let budget = bytes.map(|bytes| usize::try_from(bytes.bytes() / 2).unwrap_or(usize::MAX));
        let view = View::empty(budget);
        let shared = Arc::new(Shared {
            current: ArcSwap::new(Current::of(&view)),
            roster: watch::Sender::new(Arc::default()),
            accounts: watch::Sender::new(Arc::default()),
            scope,
            models,
            budget,
            blocks: AtomicUsize::new(0),
            reached: watch::Sender::new(None),
            last_contact: Mutex::new(Instant::now()),
            unsaved: watch::Sender::new(None),
            metrics,
        });
        let stop = CancellationToken::new();
        if let Some(file) = client.saved.clone() {
            tokio::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&shared).keep_saved(file)));
        }
        tokio::spawn(stop.clone().run_until_cancelled_owned(follow(Arc::clone(&shared), view, client)));
        Self { shared, _guard: Arc::new(stop.drop_guard()) }
    }

    /// Resolves once the first snapshot is complete, or a saved state is in its place.
    pub async fn warm(&self) {
        self.reached(0).await;
    }

    /// Resolves once the copy has reached this log index.
    pub async fn reached(&self, index: u64) {
        let mut reached = self.shared.reached.subscribe();
        let outcome = reached.wait_for(|reached| reached.is_some_and(|reached| reached >= index)).await;
        outcome.expect("the sender lives in self");
    }

    /// Finds the leading blocks by holder, longest match first.
    #[must_use]
    pub fn leading(&self, prefix: &[IndexKey]) -> Vec<Match> {
        self.shared.current.load().index.estimate(prefix)
    }

    /// Finds the leading blocks by holder, with a roster that has every matched holder.
    #[must_use]
    pub fn lookup(&self, prefix: &[IndexKey]) -> (Vec<Match>, Arc<Roster>) {
        loop {
            let current = self.shared.current.load();
            let matches = current.index.estimate(prefix);
            // If this view is still current, every matched holder is in its roster: a number is granted again only with
            // a new roster.
            if Arc::ptr_eq(&current, &self.shared.current.load()) {
                return (matches, Arc::clone(&current.roster));
            }
        }
    }

    /// The latest roster.
    #[must_use]
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.shared.current.load().roster)
    }

    /// Subscribes to changes of the roster.
    #[must_use]
    pub fn roster_changes(&self) -> watch::Receiver<Arc<Roster>> {
        self.shared.roster.subscribe()
    }

    /// The latest tenants, sharing groups, leases and deny list.
    #[must_use]
    pub fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.shared.current.load().accounts)
    }

    /// Subscribes to changes of the accounts.
    #[must_use]
    pub fn accounts_changes(&self) -> watch::Receiver<Arc<Accounts>> {
        self.shared.accounts.subscribe()
    }

    /// Log index of the copy; `None` before [`Follower::warm`] resolves.
    #[must_use]
    pub fn log_index(&self) -> Option<u64> {
        *self.shared.reached.borrow()
    }

    /// Number of distinct blocks.
    #[must_use]
    pub fn blocks(&self) -> usize {
        self.shared.blocks.load(Ordering::Relaxed)
    }

    /// Time since the last contact with a metadata member that knew a leader.
    #[must_use]
    pub fn staleness(&self) -> Duration {
        self.shared.last_contact.lock().elapsed()
    }
}

/// Why a watch ended.
#[derive(Debug, thiserror::Error)]
enum WatchEnd {
    #[error("it could not be opened: {0}")]
    Unreachable(#[source] CallError),
    #[error("it broke: {0}")]
    Broken(#[source] CallError),
    #[error("it ended without an error")]
    Ended,
    #[error("no message for {SILENCE_MAX:?}")]
    Silent,
    #[error("the member has no contact with a leader")]
    Leaderless,
    #[error("the member ended it: {0:?}")]
    CutOff(CutOff),
    #[error("the member violated the protocol: {0}")]
    Fault(#[from] Fault),
}

impl WatchEnd {
    fn count(&self, ends: &Ends) {
        let end = match self {
            Self::Unreachable(_) => &ends.unreachable,
            Self::Broken(_) | Self::Ended => &ends.broken,
            Self::Silent | Self::Leaderless => &ends.silent,
            Self::CutOff(CutOff::Lagged { .. }) => &ends.lagged,
            Self::CutOff(CutOff::Jumped) => &ends.jumped,
            Self::CutOff(CutOff::Closing) => &ends.closing,
            Self::CutOff(CutOff::Filter) => &ends.filter,
            Self::Fault(_) => &ends.fault,
        };
        end.inc();
    }
}

/// Watches one member after another, until the fabric is closed.
async fn follow(shared: Arc<Shared>, mut view: View, client: MetadataClient) {
    let began = Instant::now();
    let mut backoff = Backoff::new(&client.jitter);
    let mut resume = None;
    // Whether an outage was logged. It is logged once, not at every attempt, and when it is over.
    let mut unfollowed = false;
    // Members without a leader, with the log indices of their snapshots.
    let mut leaderless = BTreeMap::<SocketAddr, u64>::new();
    let mut saved = client.saved.clone();
    loop {
        let member = client.group.lock().reader();
        let reached = *shared.reached.borrow();
        // No member has sent a state yet, and no other member without a leader has a newer snapshot, nor has the file.
        let newest = leaderless.values().max().copied().max(reached);
        let takes_leaderless =
            (reached.is_none() || view.is_saved) && leaderless.get(&member).is_some_and(|index| Some(*index) == newest);
        let mut session = Session {
            shared: &shared,
            view: &mut view,
            unfollowed: &mut unfollowed,
            began,
            resume,
            takes_leaderless,
            incoming: None,
            following: false,
        };
        let asked = Instant::now();
        let end = session.run(&client, member).await;
        // A member without a leader accepts watches too, but sends no heartbeats.
        let followed = session.following && *shared.last_contact.lock() > asked;
        if client.fabric.is_closed() {
            return;
        }
        if let (WatchEnd::Leaderless, Some(snapshot)) = (&end, &session.incoming) {
            leaderless.insert(member, snapshot.index);
        }
        end.count(&shared.metrics.ends);
        if followed {
            client.group.lock().followed();
            backoff = Backoff::new(&client.jitter);
            info!(%member, reason = %end, "a watch of the directory ended; trying the next member");
        } else if !std::mem::replace(session.unfollowed, true) {
            warn!(%member, reason = %end, "cannot watch the directory; trying the other members until one answers");
        } else {
            debug!(%member, reason = %end, "cannot watch the directory");
        }
        client.failed(member);
        if let Some(file) = saved.take_if(|_| shared.reached.borrow().is_none() && client.group.lock().is_lost()) {
            session.start_from(file).await;
        }
        // After a fault, changes may be applied only partially; after a filter cut-off, blocks may be missing.
        view.inconsistent |= matches!(end, WatchEnd::Fault(_) | WatchEnd::CutOff(CutOff::Filter));
        resume = shared.reached.borrow().filter(|_| !view.inconsistent);
        tokio::time::sleep(backoff.next()).await;
    }
}

/// A single watch of one member.
struct Session<'a> {
    shared: &'a Shared,
    /// The current view.
    view: &'a mut View,
    /// Whether an outage was logged and is not over yet.
    unfollowed: &'a mut bool,
    /// When the follower was started. The recency of matches is counted in seconds from here.
    began: Instant,
    /// Log index from which to resume.
    resume: Option<u64>,
    /// Whether to accept the member's snapshot even if it has no leader.
    takes_leaderless: bool,
    /// The snapshot that is being received.
    incoming: Option<Snapshot>,
    /// Whether the view matches the member's state, so that its changes can be applied.
    following: bool,
}

impl Session<'_> {
    async fn run(&mut self, client: &MetadataClient, member: SocketAddr) -> WatchEnd {
        match self.follow(client, member).await {
            Ok(never) => match never {},
            Err(end) => end,
        }
    }

    async fn follow(&mut self, client: &MetadataClient, member: SocketAddr) -> Result<!, WatchEnd> {
        let holders = self.view.selection.as_ref().map(|selection| selection.chosen().clone()).unwrap_or_default();
        let filter = self.shared.models.clone().map(|models| WatchFilter { models, holders });
        let request = WatchRequest { resume: self.resume, scope: self.shared.scope, filter };
        let member = target(member);
        let opening = client.fabric.subscribe::<method::Watch>(&member, &request, OPEN_WITHIN);
        let mut items = opening.await.map_err(WatchEnd::Unreachable)?;
        loop {
            let (within, silent) = match self.waits_for_leader() {
                true => (LED_WITHIN, WatchEnd::Leaderless),
                false => (SILENCE_MAX, WatchEnd::Silent),
            };
            let item = timeout(within, self.next(&mut items)).await.map_err(|_| silent)?;
            let item = item.map_err(WatchEnd::Broken)?.ok_or(WatchEnd::Ended)?;
            self.take(item).await?;
        }
    }

    /// Whether a complete snapshot is waiting for the member to show that it knows a leader.
    fn waits_for_leader(&self) -> bool {
        self.incoming.as_ref().is_some_and(Snapshot::is_complete)
    }

    /// Waits for the next item. Purges entries of retired holders meanwhile.
    async fn next(&mut self, items: &mut Subscription<WatchItem>) -> Result<Option<WatchItem>, CallError> {
        while self.view.index.purge_due() {
            tokio::select! {
                biased;
                item = items.next() => return item,
                () = tokio::task::yield_now() => self.view.index.purge(),
            }
        }
        items.next().await
    }

    async fn take(&mut self, item: WatchItem) -> Result<(), WatchEnd> {
        // A member that applies changes knows a leader too.
        if matches!(item, WatchItem::Heartbeat { .. } | WatchItem::Changes { .. }) {
            *self.shared.last_contact.lock() = Instant::now();
            if self.waits_for_leader() {
                self.install();
            }
            if self.following && std::mem::take(self.unfollowed) {
                info!("watching the directory again");
            }
        }
        match item {
            WatchItem::SnapshotBegin { index, roster } => {
                self.following = false;
                self.incoming = Some(Snapshot::begin(index, roster, self.shared.budget, self.shared.models.as_ref())?);
            }
            WatchItem::SnapshotBlocks(blocks) => self.incoming.as_mut().ok_or(Fault::OutOfPlace)?.fill(&blocks).await?,
            WatchItem::SnapshotAccounts(changes) => {
                let snapshot = self.incoming.as_mut().ok_or(Fault::OutOfPlace)?;
                for change in changes {
                    if !Accounts::are_changed_by(&change) {
                        return Err(Fault::OutOfPlace.into());
                    }
                    snapshot.view.roster_change(change)?;
                }
            }
            WatchItem::SnapshotEnd => {
                self.incoming.as_mut().ok_or(Fault::OutOfPlace)?.end().await?;
                if self.takes_leaderless {
                    warn!("no member has contact with a leader: using the newest state that a member has");
                    self.install();
                }
            }
            WatchItem::Resumed if self.resume.is_some() && self.incoming.is_none() => self.following = true,
            WatchItem::Changes { index, changes } if self.following => self.change(index, changes).await?,
            WatchItem::Heartbeat { index, .. } if self.following => self.reached(index),
            WatchItem::CutOff(reason) => return Err(WatchEnd::CutOff(reason)),
            WatchItem::Resumed | WatchItem::Changes { .. } | WatchItem::Heartbeat { .. } => {
                return Err(Fault::OutOfPlace.into());
            }
        }
        Ok(())
    }

    /// Replaces the view by the received snapshot, if there is one.
    fn install(&mut self) {
        let Some(Snapshot { index, view, .. }) = self.incoming.take() else { return };
        *self.view = view;
        self.following = true;
        let current = self.publish();
        self.shared.roster.send_replace(Arc::clone(&current.roster));
        self.shared.accounts.send_replace(Arc::clone(&current.accounts));
        self.shared.metrics.snapshots.inc();
        self.reached(index);
    }

    async fn change(&mut self, index: u64, changes: Vec<DirectoryChange>) -> Result<(), Fault> {
        let mut roster_changed = false;
        let mut accounts_changed = false;
        // After each `publish`, the next change has to copy the roster or the accounts, so consecutive changes are
        // published together.
        let mut published = true;
        for change in changes {
            if let DirectoryChange::Blocks(report) = change {
                if !std::mem::replace(&mut published, true) {
                    self.publish();
                }
                self.view.blocks(report.holder, &report.changes)?;
                self.shared.metrics.changes.inc_by(report.changes.len() as u64);
                continue;
            }
            if let DirectoryChange::HolderGranted(grant) = &change {
                // The directory swept this number before it granted it again, but the local purge may lag behind.
                while self.view.must_purge(grant) {
                    self.view.index.purge();
                    tokio::task::coop::consume_budget().await;
                }
            }
            let of_accounts = Accounts::are_changed_by(&change);
            self.view.roster_change(change)?;
            published = false;
            roster_changed |= !of_accounts;
            accounts_changed |= of_accounts;
        }
        if !published {
            self.publish();
        }
        if accounts_changed {
            self.shared.accounts.send_replace(Arc::clone(&self.view.accounts));
        }
        if roster_changed {
            self.shared.roster.send_replace(Arc::clone(&self.view.roster));
        }
        self.reached(index);
        Ok(())
    }

    /// Publishes the current view to readers.
    fn publish(&self) -> Arc<Current> {
        let current = Current::of(self.view);
        self.shared.current.store(Arc::clone(&current));
        current
    }

    /// Records that the view has reached log index `index`.
    fn reached(&mut self, index: u64) {
        let view = &mut *self.view;
        view.index.set_tick(u32::try_from(self.began.elapsed().as_secs()).unwrap_or(u32::MAX));
        if view.index.purge_due() {
            view.index.purge();
        }
        let stats = view.index.stats();
        self.shared.blocks.store(stats.blocks, Ordering::Relaxed);
        self.shared.reached.send_replace(Some(index));
        self.shared.metrics.index.set(i64::try_from(index).unwrap_or(i64::MAX));
        let before = std::mem::replace(&mut view.evicted, stats.evicted);
        self.shared.metrics.observe(stats, before);
    }
}
