//! Repeats the clears that a part of this node has missed: because the node was down or cut off, or a drive was not in use.
//!
//! Each clear is a notice. A file in the state directory says which of them host memory and each drive have had. When the
//! node starts, it serves from neither before it has asked for notices, and has dropped what these name.
//!
//! Any clear is widened to one of everything when it gets old. So a part also records the clears of other nodes as had, and
//! a widened one never reaches the bucket: only the part that is behind loses its blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_metadata_client::Follower;
use weft_service::files::replace;
use weft_store::LeasedKeys;
use weft_store::disk::DiskTier;
use weft_transport::{Peer, Refusal, RefusalCode};
use weft_types::{NodeId, control_message, methods};

use super::{
    ClearRequest, ClearResponse, DriveGate, SETTLED_WITHIN, Selection, Unsettled, clear_all_tiers, drop_blocks, pinned,
};
use crate::notices::{ClearScope, NoticeSet, Notices, now_ms};
use crate::tiers::Tiers;

/// How often a drive that lacks a clear is looked at: it may have been opened.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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

/// The numbers of the clears that each part has had. A part that is not listed has had none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Record {
    memory: BTreeSet<u64>,
    drives: BTreeMap<PathBuf, BTreeSet<u64>>,
}

/// The clears of this node.
#[derive(Debug)]
pub(crate) struct Clears {
    me: NodeId,
    notices: Arc<Notices>,
    tiers: Tiers,
    /// `None` without `metadata`.
    leases: Option<Follower>,
    file: PathBuf,
    record: Mutex<Record>,
    /// Held while blocks are dropped, so that no clear is repeated while it runs.
    turn: tokio::sync::Mutex<()>,
    started_ms: u64,
}

impl Clears {
    pub(crate) fn open(
        state_dir: &Path,
        me: NodeId,
        notices: Arc<Notices>,
        tiers: Tiers,
        leases: Option<Follower>,
    ) -> Self {
        let file = state_dir.join("clears.json");
        // Without the file, all clears are repeated, which only costs hits.
        let record = fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
        let record = Mutex::new(record);
        let turn = tokio::sync::Mutex::default();
        Self { me, notices, tiers, leases, file, record, turn, started_ms: now_ms() }
    }

    /// Answers [`ClearForGood`].
    pub(crate) async fn clear(&self, peer: &Peer, asked: ClearForGoodRequest) -> Result<ClearResponse, Refusal> {
        let ClearForGoodRequest { number, nodes, request } = asked;
        let _turn = self.turn.lock().await;
        let scope = ClearScope { nodes, ..request.scope() };
        let pinned = pinned(self.leases.as_ref(), scope.pins).await?;
        let drives = self.open_drives();
        let notice = NoticeSet { clears: [(number, scope.clone())].into(), ..NoticeSet::default() };
        // The operator tells only the nodes that are meant.
        if scope.nodes.is_empty() {
            self.notices.add(notice);
        } else {
            self.notices.post(notice);
        }
        let (response, unsettled) = clear_all_tiers(&self.tiers, &peer.name, Selection::of(&scope, pinned)).await?;
        if unsettled == Some(Unsettled::TooSlow) {
            return Err(Unsettled::TooSlow.into());
        }
        self.note(number, true, drives.into_iter().map(|(path, _)| path));
        let saved = self.notices.save().await.and(self.save().await);
        saved.map_err(|error| {
            Refusal::new(RefusalCode::Failed, format!("the blocks are dropped here, but that is not recorded: {error}"))
        })?;
        Ok(response)
    }

    /// Drops what was missed, as the node starts. Drives do so when they are opened, before they are used.
    pub(crate) async fn catch_up(&self, gate: DriveGate) {
        self.repeat().await;
        let mut missed = BTreeMap::<PathBuf, Vec<Selection>>::new();
        for (number, scope) in self.mine() {
            let drives = self.tiers.disk.iter().flat_map(|disk| disk.drives());
            let lacking: Vec<_> = drives.filter(|drive| self.lacks(drive.path(), number)).collect();
            if !lacking.is_empty() {
                let selection = self.selection(&scope).await;
                for drive in lacking {
                    missed.entry(drive.path().to_owned()).or_default().push(selection.clone());
                }
            }
        }
        gate.open(missed);
    }

    /// Drops from host memory, and from the drives that are in use, what they have missed.
    async fn repeat(&self) {
        let _turn = self.turn.lock().await;
        let before = self.record.lock().clone();
        let notices = self.notices.all();
        for (&number, scope) in notices.clears.iter().filter(|(_, scope)| scope.includes(&self.me)) {
            let mut drives = self.open_drives();
            drives.retain(|(path, _)| self.lacks(path, number));
            let is_in_memory = !self.record.lock().memory.contains(&number);
            if !is_in_memory && drives.is_empty() {
                continue;
            }
            let is_widened = notices.widened_clear() == Some(number);
            let selection = self.selection(scope).await;
            let (paths, stores): (Vec<_>, Vec<_>) = drives.into_iter().unzip();
            let is_settled = match is_in_memory {
                // Memory may have passed blocks on. Those that the bucket had before this node started were cleared by others.
                true if number / 1000 > self.started_ms && !is_widened => self.repeat_everywhere(selection).await,
                true => self.repeat_on_host(selection).await,
                false => self.repeat_on_drives(stores, selection).await,
            };
            tracing::info!(
                number,
                is_widened,
                is_in_memory,
                drives = paths.len(),
                is_settled,
                "repeated a clear that was missed"
            );
            self.note(number, is_in_memory, paths.into_iter().filter(|_| is_settled));
        }
        self.note_those_of_others(&notices);
        if *self.record.lock() != before
            && let Err(error) = self.save().await
        {
            tracing::warn!(error, "the next start will repeat these clears");
        }
    }

    /// Repeats clears whenever notices arrive, or a drive may have been opened.
    pub(crate) async fn keep_repeating(&self) {
        let mut changes = self.notices.follow();
        loop {
            self.repeat().await;
            let mut drives = self.tiers.disk.iter().flat_map(|disk| disk.drives());
            let numbers: Vec<_> = self.mine().into_iter().map(|(number, _)| number).collect();
            let waits = drives.any(|drive| numbers.iter().any(|number| self.lacks(drive.path(), *number)));
            _ = timeout(if waits { LOOK_EVERY } else { Duration::MAX }, changes.changed()).await;
        }
    }

    async fn repeat_everywhere(&self, selection: Selection) -> bool {
        let cleared = clear_all_tiers(&self.tiers, self.me.name(), selection).await;
        cleared.is_ok_and(|(_, unsettled)| unsettled != Some(Unsettled::TooSlow))
    }

    async fn repeat_on_host(&self, selection: Selection) -> bool {
        let own = Tiers { objects: None, ..self.tiers.clone() };
        let dropped = spawn_blocking(move || drop_blocks(&own, &selection, SETTLED_WITHIN)).await;
        dropped.is_ok_and(|dropped| dropped.unsettled != Some(Unsettled::TooSlow))
    }

    async fn repeat_on_drives(&self, stores: Vec<Arc<DiskTier>>, selection: Selection) -> bool {
        let disk = self.tiers.disk.clone();
        let dropping = spawn_blocking(move || {
            for store in &stores {
                selection.drop_from(store);
            }
            disk.is_some_and(|disk| disk.tier().is_some_and(|drives| disk.settled(&drives, SETTLED_WITHIN)))
        });
        dropping.await.unwrap_or(false)
    }

    /// If it cannot be found out what is pinned, that goes too.
    async fn selection(&self, scope: &ClearScope) -> Selection {
        Selection::of(scope, pinned(self.leases.as_ref(), scope.pins).await.unwrap_or_else(|_| LeasedKeys::new()))
    }

    fn mine(&self) -> Vec<(u64, ClearScope)> {
        let mut clears = self.notices.all().clears.clone();
        clears.retain(|_, scope| scope.includes(&self.me));
        clears.into_iter().collect()
    }

    fn open_drives(&self) -> Vec<(PathBuf, Arc<DiskTier>)> {
        let drives = self.tiers.disk.iter().flat_map(|disk| disk.drives());
        drives.filter_map(|drive| Some((drive.path().to_owned(), drive.tier()?))).collect()
    }

    fn lacks(&self, drive: &Path, number: u64) -> bool {
        self.record.lock().drives.get(drive).is_none_or(|had| !had.contains(&number))
    }

    fn note(&self, number: u64, is_in_memory: bool, drives: impl Iterator<Item = PathBuf>) {
        let Record { memory, drives: by_drive } = &mut *self.record.lock();
        memory.extend(is_in_memory.then_some(number));
        for drive in drives {
            by_drive.entry(drive).or_default().insert(number);
        }
    }

    /// Only up to the first clear that a part lacks: once widened, a clear stands for all earlier ones.
    fn note_those_of_others(&self, notices: &NoticeSet) {
        let oldest = notices.clears.keys().next().copied().unwrap_or_default();
        let Record { memory, drives } = &mut *self.record.lock();
        for drive in self.tiers.disk.iter().flat_map(|disk| disk.drives()).filter(|_| !notices.clears.is_empty()) {
            drives.entry(drive.path().to_owned()).or_default();
        }
        for had in drives.values_mut().chain([memory]) {
            had.retain(|number| *number >= oldest);
            for (number, scope) in &notices.clears {
                if scope.includes(&self.me) && !had.contains(number) {
                    break;
                }
                had.insert(*number);
            }
        }
    }

    async fn save(&self) -> Result<(), String> {
        let file = self.file.clone();
        let record = self.record.lock().clone();
        let written = spawn_blocking(move || replace(&file, &serde_json::to_vec(&record)?, 0o644)).await;
        let written: io::Result<()> = written.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| format!("cannot write {}: {error}", self.file.display()))
    }
}
