//! Carries out clears, and repeats those of the log that a part of this node has missed: because the node was down or cut
//! off, or a drive was not in use.
//!
//! A part that has missed an expired clear is *behind*, and drops all its blocks. That never reaches another part, or the
//! bucket.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus::IntGauge;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_metadata_client::Follower;
use weft_store::disk::DiskTier;
use weft_transport::{Peer, Refusal, RefusalCode};
use weft_types::{IndexKey, NodeId, control_message, methods};

use super::batch::Batch;
use super::log::{ClearLog, ClearNumbers};
use super::marks::{Marks, Part};
use super::{
    ClearRequest, ClearResponse, LEASES_WITHIN, SETTLED_WITHIN, Unsettled, clear_all_tiers, drop_blocks, pinned,
    selection_of,
};
use crate::config::Config;
use crate::disk::Phase;
use crate::leases;
use crate::metrics::saturating;
use crate::notices::{ClearScope, NoticeSet, Notices, now_ms};
use crate::selection::Selection;
use crate::tiers::Tiers;

/// Pause before another look, while a drive is being opened or something is left to do.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Interval for checking whether the node knows the leases that a clear was to keep.
const LEASES_PAUSE: Duration = Duration::from_millis(20);

// Procedures 105 to 109 are the node's, too.
methods! {
    /// As [`crate::Clear`], and has the blocks dropped by the nodes and drives that are not there now. For operators.
    pub ClearForGood = 108, "clear_for_good": ClearForGoodRequest => ClearResponse;
}

/// Request of [`ClearForGood`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClearForGoodRequest {
    /// The same for all nodes: microseconds since 1970.
    pub number: u64,
    /// The nodes that are meant; if empty, all.
    pub nodes: Vec<NodeId>,
    /// Which blocks to drop.
    pub request: ClearRequest,
}

control_message!(ClearForGoodRequest);

/// The clears of this node.
#[derive(Debug)]
pub(crate) struct Clears {
    pub(crate) log: Arc<ClearLog>,
    me: NodeId,
    notices: Arc<Notices>,
    tiers: Tiers,
    /// `None` without `metadata`.
    leases: Option<Follower>,
    marks: Marks,
    /// Held while blocks are dropped, so that no clear is repeated while it runs.
    turn: tokio::sync::Mutex<()>,
    started_ms: u64,
    behind_at: IntGauge,
}

/// What has missed a clear.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Reach {
    parts: Vec<Part>,
    /// Memory may have passed the blocks on. Those that the bucket had before this node started were cleared by others.
    has_bucket: bool,
}

impl Clears {
    /// `behind_at` gets the time whenever a part is behind.
    pub(crate) fn open(
        config: &Config,
        notices: Arc<Notices>,
        tiers: Tiers,
        leases: Option<Follower>,
        behind_at: IntGauge,
    ) -> Self {
        Self {
            log: Arc::new(ClearLog::open(&config.state_dir, config.clear_log)),
            me: config.name.clone(),
            marks: Marks::open(&config.state_dir, &notices.all()),
            notices,
            tiers,
            leases,
            turn: tokio::sync::Mutex::default(),
            started_ms: now_ms(),
            behind_at,
        }
    }

    /// Answers [`ClearForGood`].
    pub(crate) async fn clear(&self, peer: &Peer, asked: ClearForGoodRequest) -> Result<ClearResponse, Refusal> {
        let ClearForGoodRequest { number, nodes, request } = asked;
        let turn = self.turn.lock().await;
        let scope = ClearScope { nodes, ..request.scope() };
        let selection = selection_of(&scope, pinned(self.leases.as_ref(), scope.pins).await?.into());
        let log = Arc::clone(&self.log);
        let entry = (number, Some(scope.clone()));
        let logged = spawn_blocking(move || log.add([entry])).await.unwrap_or_else(|error| Err(error.to_string()));
        let is_for_all = scope.nodes.is_empty();
        let notice = NoticeSet { clears: [(number, scope)].into(), ..NoticeSet::default() };
        // The operator tells only the nodes that are meant.
        if is_for_all {
            self.notices.add(notice);
        } else {
            self.notices.post(notice);
        }
        let parts = self.parts_in_use();
        let (response, unsettled) = clear_all_tiers(&self.tiers, &peer.name, selection, |_| true).await?;
        if unsettled == Some(Unsettled::TooSlow) {
            return Err(Unsettled::TooSlow.into());
        }
        for part in &parts {
            self.marks.add(part, &[number]);
        }
        drop(turn);
        self.save_marks().await;
        logged.and(self.notices.save().await).map_err(|error| {
            Refusal::new(RefusalCode::Failed, format!("the blocks are dropped here, but that is not recorded: {error}"))
        })?;
        Ok(response)
    }

    /// The same at all nodes that know of the same clears.
    pub(crate) fn digest(&self) -> u64 {
        self.log.with_numbers(ClearNumbers::digest)
    }

    /// That, if host memory has had them all.
    pub(crate) fn digest_of_memory(&self) -> Option<u64> {
        self.log.with_numbers(|numbers| self.marks.lacking(&None, numbers).is_empty().then(|| numbers.digest()))
    }

    /// Drops what a drive has missed, before it is used. Blocks the thread.
    pub(super) fn prepare_drive(&self, folder: &Path, store: &DiskTier) {
        let part = Some(folder.to_owned());
        self.marks.read(part.clone());
        let mut numbers = self.lacking(&part);
        let until = Instant::now() + LEASES_WITHIN;
        while !numbers.is_empty() {
            let (batch, selections) = self.take(&mut numbers, |key| store.has_name(key.name()), until);
            let removed = selections.iter().map(|selection| selection.drop_from_drive(store).removed).sum();
            self.note(&batch, std::slice::from_ref(&part), removed);
        }
    }

    /// Drops from host memory, and from the drives that are in use, what they have missed. Returns whether that is done.
    pub(crate) async fn repeat(self: &Arc<Self>) -> bool {
        let _turn = self.turn.lock().await;
        let mut missed = BTreeMap::<u64, Reach>::new();
        for part in self.parts_in_use() {
            for number in self.lacking(&part) {
                let reach = missed.entry(number).or_default();
                reach.has_bucket |= part.is_none() && number / 1000 > self.started_ms;
                reach.parts.push(part.clone());
            }
        }
        let mut groups = BTreeMap::<Reach, Vec<u64>>::new();
        for (number, reach) in missed {
            groups.entry(reach).or_default().push(number);
        }
        let mut is_done = true;
        for (reach, numbers) in groups {
            is_done &= self.repeat_in(&reach, numbers).await;
        }
        is_done
    }

    /// Repeats clears whenever the log gets some, or a drive may have been opened.
    pub(crate) async fn keep_repeating(self: &Arc<Self>) {
        let mut changes = self.log.follow();
        loop {
            let is_opening = self.tiers.disk.as_ref().is_some_and(|disk| disk.phase() == Phase::Opening);
            let is_done = self.repeat().await & self.save_marks().await && !is_opening;
            _ = timeout(if is_done { Duration::MAX } else { LOOK_EVERY }, changes.changed()).await;
        }
    }

    /// Brings the marks up to date as the node stops, or its next start would repeat the last clears.
    pub(crate) async fn finish(self: &Arc<Self>) {
        self.repeat().await;
        self.save_marks().await;
    }

    async fn repeat_in(self: &Arc<Self>, reach: &Reach, mut numbers: Vec<u64>) -> bool {
        let until = Instant::now() + LEASES_WITHIN;
        while !numbers.is_empty() {
            let clears = Arc::clone(self);
            let taking = spawn_blocking(move || (clears.take(&mut numbers, |_| true, until), numbers));
            let Ok(((batch, selections), left)) = taking.await else { return false };
            numbers = left;
            let mut removed = 0;
            let mut is_settled = true;
            for selection in selections {
                let dropped = self.drop_from(reach, selection, reach.has_bucket && !batch.has_expired).await;
                removed += dropped.unwrap_or(0);
                is_settled &= dropped.is_some();
            }
            let parts: Vec<_> = reach.parts.iter().filter(|part| is_settled || part.is_none()).cloned().collect();
            self.note(&batch, &parts, removed);
            if !is_settled {
                return false;
            }
        }
        true
    }

    /// Returns how many blocks went; `None` if a drive may still have some.
    async fn drop_from(&self, reach: &Reach, selection: Selection, has_bucket: bool) -> Option<u64> {
        let parts = reach.parts.clone();
        if !parts.contains(&None) {
            let disk = self.tiers.disk.clone()?;
            let drop_from_each = move || {
                let stores = parts.iter().flatten().filter_map(|folder| disk.store_in(folder));
                stores.map(|store| selection.drop_from_drive(&store).removed).sum()
            };
            return spawn_blocking(drop_from_each).await.ok();
        }
        let is_missed = move |folder: &Path| parts.iter().flatten().any(|part| part == folder);
        let (response, unsettled) = if has_bucket {
            clear_all_tiers(&self.tiers, self.me.name(), selection, is_missed).await.ok()?
        } else {
            let own = Tiers { objects: None, ..self.tiers.clone() };
            let dropped =
                spawn_blocking(move || drop_blocks(&own, &selection, is_missed, SETTLED_WITHIN)).await.ok()?;
            (dropped.response, dropped.unsettled)
        };
        (unsettled != Some(Unsettled::TooSlow)).then_some(response.removed)
    }

    /// Takes a batch, and what to drop for it. Pinned blocks stay, as far as the node knows of them by `until`. Blocks the
    /// thread.
    fn take(
        &self,
        numbers: &mut Vec<u64>,
        may_have: impl Fn(&IndexKey) -> bool,
        until: Instant,
    ) -> (Batch, Vec<Selection>) {
        let batch = Batch::take(&self.log, numbers, &self.me, may_have);
        let mut pinned = Arc::default();
        if let Some((followed, as_of)) =
            self.leases.as_ref().zip(batch.scopes.iter().filter_map(|scope| scope.pins).max())
        {
            while followed.log_index() < Some(as_of) && Instant::now() < until {
                std::thread::sleep(LEASES_PAUSE);
            }
            pinned = Arc::new(leases::keys(&followed.accounts()));
        }
        let of =
            |scope: &ClearScope| selection_of(scope, scope.pins.map_or_else(Arc::default, |_| Arc::clone(&pinned)));
        let selections = batch.scopes.iter().map(of).collect();
        (batch, selections)
    }

    /// Notes that these parts have had a batch.
    fn note(&self, batch: &Batch, parts: &[Part], removed: u64) {
        let clears = batch.numbers.len();
        if batch.has_expired && removed > 0 && !parts.iter().all(|part| part.is_none() && self.marks.is_blank(part)) {
            self.behind_at.set(saturating(now_ms() / 1000));
            tracing::warn!(
                clears,
                removed,
                "dropped all blocks of a tier that has missed more clears than `clear_log` holds"
            );
        } else if !batch.scopes.is_empty() {
            tracing::info!(clears, removed, "repeated clears that were missed");
        }
        for part in parts {
            self.marks.add(part, &batch.numbers);
        }
    }

    async fn save_marks(&self) -> bool {
        self.marks.save(self.tiers.disk.as_ref(), &self.notices.all()).await
    }

    fn lacking(&self, part: &Part) -> Vec<u64> {
        self.log.with_numbers(|numbers| self.marks.lacking(part, numbers))
    }

    fn parts_in_use(&self) -> Vec<Part> {
        let drives = self.tiers.disk.iter().flat_map(|disk| disk.drives()).filter(|drive| drive.tier().is_some());
        [None].into_iter().chain(drives.map(|drive| Some(drive.path().to_owned()))).collect()
    }
}
