//! Takes wrong blocks out of the cache, and finds the engine that is at fault (docs/adr/0063).
//!
//! ```text
//!   an engine's check ─► who has stored the block? (all nodes) ─► Notices ◄──► other nodes
//!                                                                    │
//!   its engines ◄── Verdicts ◄── Judgement ◄─────────────────────────┘
//!                                    ├─► condemned blocks leave all tiers
//!                                    └─► what a suspect engine of this node has stored is put in doubt
//! ```
//! Blocks that were computed from a wrong one are not removed, since nobody knows them. They become unreachable: engines
//! hash a prefix on from the wrong block's [detour](BlockHash::detour).

mod checks;
mod judgement;
mod tenures;
mod writers;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use weft_attach::Checked;
use weft_types::{BlockHash, FaultyEngines, control_message, methods};

use self::checks::Check;
pub use self::judgement::Fault;
pub(crate) use self::judgement::Judgement;
use self::tenures::Tenures;
use self::writers::Writers;
pub use self::writers::{AskWriter, WriterRequest, WriterResponse, Written};
use crate::clear;
use crate::notices::{Doubt, EngineStart, Mismatch, NoticeSet, Notices, now_ms};
use crate::other_nodes::OtherNodes;
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// Shortest time between two judgements. The largest takes milliseconds, and so does each engine's reading of it.
const JUDGE_PAUSE: Duration = Duration::from_millis(50);

/// Age up to which a mismatch has other copies of its block removed. After that, the disputed one may be on a disk, where
/// it cannot be told from them.
const FRESH_MS: u64 = 60_000;

/// Age at which a check no longer counts, and so a verdict on an engine ends: a week.
const COUNTS_MS: u64 = 7 * 24 * 3_600_000;

/// Longest time between two judgements, and so until a verdict ends.
const JUDGE_EVERY: Duration = Duration::from_secs(600);

// Procedures 105 to 109 are the node's, too.
methods! {
    /// Returns what verification has found in the whole cluster. For operators.
    pub AskFaults = 107, "faults": () => Faults;
}

/// Response of [`AskFaults`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Faults {
    /// Engines that were stopped from storing in the last week, whether they still run or not.
    pub engines: Vec<Fault>,
    /// Names of the blocks that prefixes go around.
    pub detours: Vec<u64>,
}

control_message!(Faults);

/// This node's part in it.
#[derive(Debug)]
pub(crate) struct Healing {
    pub(crate) writers: Writers,
    tenures: watch::Sender<Tenures>,
    notices: Arc<Notices>,
    judgement: watch::Sender<Arc<Judgement>>,
    checks: mpsc::Sender<Check>,
    tiers: Tiers,
    /// `None` without `metadata`.
    others: Option<Arc<OtherNodes>>,
}

/// What was done about the notices since the node started.
#[derive(Default)]
struct Done {
    notices: Arc<NoticeSet>,
    condemned: HashSet<BlockHash>,
    faulty: HashSet<EngineStart>,
}

impl Healing {
    pub(crate) fn start(
        state_dir: &Path,
        notices: Arc<Notices>,
        tiers: Tiers,
        others: Option<Arc<OtherNodes>>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let (checks, waiting) = checks::queue();
        let tenures = watch::Sender::new(Tenures::read(state_dir));
        tasks.spawn(keep_saved(tenures.subscribe(), state_dir.to_owned()));
        let judgement = watch::Sender::default();
        let healing =
            Arc::new(Self { writers: Writers::default(), tenures, notices, judgement, checks, tiers, others });
        healing.judge();
        healing.start_recording(waiting, tasks);
        tasks.spawn(Arc::clone(&healing).keep_judging());
        healing
    }

    /// The judgement, whenever it changes.
    pub(crate) fn follow(&self) -> watch::Receiver<Arc<Judgement>> {
        self.judgement.subscribe()
    }

    /// Brings the judgement up to date with the notices.
    pub(crate) fn judge(&self) -> Arc<Judgement> {
        let judgement = Arc::new(Judgement::of(&self.counting()));
        self.judgement.send_replace(Arc::clone(&judgement));
        judgement
    }

    /// Answers [`AskFaults`].
    pub(crate) fn faults(&self) -> Faults {
        let judgement = self.judgement.borrow();
        Faults { engines: judgement.faults.values().cloned().collect(), detours: judgement.detours().collect() }
    }

    /// Answers [`weft_types::AskFaultyEngines`].
    pub(crate) fn faulty_engines(&self) -> FaultyEngines {
        let judgement = self.judgement.borrow();
        FaultyEngines(judgement.faults.keys().map(|engine| (engine.endpoint.clone(), engine.incarnation)).collect())
    }

    /// Answers [`AskWriter`].
    pub(crate) fn writer(&self, block: &BlockHash) -> WriterResponse {
        WriterResponse(self.writers.find(block).map(|written| Written { checksum: self.checksum(block), ..written }))
    }

    /// Takes what an engine has checked.
    pub(crate) fn add_check(&self, by: &Arc<EngineStart>, checked: Checked) {
        if self.checks.try_send((Arc::clone(by), checked)).is_err() {
            tracing::debug!(endpoint = %by.endpoint, "too many checks wait to be recorded");
        }
    }

    /// Notes which engines are `attached`, after one has come.
    pub(crate) fn note_attached(&self, attached: impl FnOnce() -> Vec<EngineStart>) {
        self.tenures.send_modify(|tenures| tenures.add(attached()));
    }

    fn counting(&self) -> NoticeSet {
        self.notices.all().checks_since(now_ms().saturating_sub(COUNTS_MS))
    }

    fn checksum(&self, block: &BlockHash) -> Option<u64> {
        self.tiers.arenas.pin(block).map(|(_, pinned)| pinned.checksum().get())
    }

    async fn keep_judging(self: Arc<Self>) {
        let mut changes = self.notices.follow();
        let mut done = Done::default();
        loop {
            let notices = Arc::clone(&changes.borrow_and_update());
            let judgement = self.judge();
            self.doubt_suspects(&notices, &judgement, &mut done);
            self.remove_blocks(&notices, &judgement, &mut done);
            self.notices.add(NoticeSet { condemnations: judgement.condemnations.clone(), ..NoticeSet::default() });
            done.notices = notices;
            sleep(JUDGE_PAUSE).await;
            _ = timeout(JUDGE_EVERY, changes.changed()).await;
        }
    }

    /// Tells all nodes what an engine of this one has stored, with each new mismatch and once it is at fault.
    fn doubt_suspects(&self, notices: &NoticeSet, judgement: &Judgement, done: &mut Done) {
        let new_mismatches = notices.mismatches.difference(&done.notices.mismatches);
        let mut writers: HashSet<_> = new_mismatches.filter_map(|mismatch| mismatch.writer.as_ref()).collect();
        for fault in judgement.faults.values().filter(|fault| !done.faulty.contains(&fault.engine)) {
            tracing::error!(endpoint = %fault.engine.endpoint, %fault,
                "an engine is at fault: check its devices before you restart it");
            writers.insert(&fault.engine);
        }
        done.faulty = judgement.faults.keys().cloned().collect();
        let mut news = NoticeSet::default();
        for writer in writers.into_iter().filter(|writer| judgement.suspects.contains(writer)) {
            let blocks = self.writers.doubt(writer);
            if !blocks.is_empty() {
                news.doubts.insert(Doubt { at_ms: now_ms(), writer: writer.clone(), blocks });
            }
        }
        self.notices.post(news);
    }

    /// Removes condemned blocks. Of a disputed block only the disputed copy stays, so that all engines check that one.
    fn remove_blocks(&self, notices: &NoticeSet, judgement: &Judgement, done: &mut Done) {
        let condemned: HashSet<_> = judgement.condemnations.iter().map(|one| one.block).collect();
        let mut blocks: Vec<_> = condemned.difference(&done.condemned).copied().collect();
        done.condemned = condemned;
        for Mismatch { at_ms, block, checksum, .. } in notices.mismatches.difference(&done.notices.mismatches) {
            let is_due = judgement.open.contains_key(block) && now_ms().saturating_sub(*at_ms) < FRESH_MS;
            if is_due && checksum.is_some() && self.checksum(block) != *checksum {
                blocks.push(*block);
            }
        }
        for block in &blocks {
            clear::remove_anywhere(&self.tiers, block);
        }
    }
}

async fn keep_saved(mut changes: watch::Receiver<Tenures>, state_dir: PathBuf) {
    while changes.changed().await.is_ok() {
        let tenures = changes.borrow_and_update().clone();
        let folder = state_dir.clone();
        if let Ok(Err(error)) = spawn_blocking(move || tenures.write(&folder)).await {
            tracing::warn!(state_dir = %state_dir.display(), %error, "cannot record which engines were attached");
        }
    }
}
