//! Turns the checks of this node's engines into notices.
//!
//! Engines of several hosts may have stored the same block, and a check only says something about the copy at this node. So the
//! nodes are asked who has computed that one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::mpsc;
use weft_attach::{Checked, one_line};
use weft_types::BlockHash;

use super::Healing;
use super::writers::{AskWriter, WriterRequest, author};
use crate::notices::{EngineStart, Match, Mismatch, NoticeSet, now_ms};
use crate::tasks::Tasks;

/// Most checks that wait in each queue. Further ones are dropped: their engines avoid wrong blocks all the same, and other engines
/// check what is still in question.
const CHECKS_MAX: usize = 1024;

/// Longest wait for the nodes to say who has stored a block.
const WRITER_WITHIN: Duration = Duration::from_secs(1);

/// Oldest roster that will do for a match, of which a suspect engine can cause thousands.
const ROSTER_AGE_MAX: Duration = Duration::from_secs(5);

/// A check, and who has made it.
pub(super) type Check = (Arc<EngineStart>, Checked);

/// A match of a doubted block.
struct Voucher {
    by: EngineStart,
    block: BlockHash,
    /// Of the copy in this node's memory.
    checksum: Option<u64>,
}

/// Creates the queue of checks.
pub(super) fn queue() -> (mpsc::Sender<Check>, mpsc::Receiver<Check>) {
    mpsc::channel(CHECKS_MAX)
}

impl Healing {
    /// Vouchers have a queue of their own: while a node hangs, they would hold up mismatches for minutes.
    pub(super) fn start_recording(self: &Arc<Self>, checks: mpsc::Receiver<Check>, tasks: &Tasks) {
        let (vouchers, waiting) = mpsc::channel(CHECKS_MAX);
        tasks.spawn(Arc::clone(self).record_checks(checks, vouchers));
        tasks.spawn(Arc::clone(self).record_vouchers(waiting));
    }

    async fn record_checks(self: Arc<Self>, mut waiting: mpsc::Receiver<Check>, vouchers: mpsc::Sender<Voucher>) {
        while let Some((by, Checked { block, mismatch })) = waiting.recv().await {
            let by = EngineStart::clone(&by);
            let judgement = Arc::clone(&self.judgement.borrow());
            if let Some(mismatch) = mismatch {
                self.record_mismatch(by, block, &mismatch).await;
            } else if judgement.open.contains_key(&block) {
                // Nodes have removed the other copies of a disputed block.
                self.record_match(by, &block);
            } else if judgement.is_in_question(&block) {
                drop(vouchers.try_send(Voucher { by, block, checksum: self.checksum(&block) }));
            }
        }
    }

    async fn record_vouchers(self: Arc<Self>, mut waiting: mpsc::Receiver<Voucher>) {
        while let Some(Voucher { by, block, checksum }) = waiting.recv().await {
            let writer = self.find_writer(&block, checksum, ROSTER_AGE_MAX).await;
            if writer.is_some_and(|writer| self.judgement.borrow().suspects.contains(&writer)) {
                self.record_match(by, &block);
            }
        }
    }

    async fn record_mismatch(&self, by: EngineStart, block: BlockHash, mismatch: &str) {
        let at_ms = now_ms();
        let checksum = self.checksum(&block);
        let writer = self.find_writer(&block, checksum, Duration::ZERO).await;
        let stored_by = writer.as_ref().map(|writer| writer.endpoint.to_string());
        let new = Mismatch { at_ms, block, checksum, by, writer };
        let has_vote = !self.tenures.borrow().repeats_mismatch(&new, &self.counting());
        tracing::warn!(endpoint = %new.by.endpoint, ?block, stored_by, mismatch = one_line(mismatch), has_vote,
            "an engine has found a block wrong: the others check it before they use it");
        if has_vote {
            self.notices.post(NoticeSet { mismatches: [new].into(), ..NoticeSet::default() });
        }
    }

    fn record_match(&self, by: EngineStart, block: &BlockHash) {
        let new = Match { at_ms: now_ms(), block: block.name(), by };
        let has_vote = !self.tenures.borrow().repeats_match(&new, &self.counting());
        if has_vote {
            self.notices.post(NoticeSet { matches: [new].into(), ..NoticeSet::default() });
        }
    }

    async fn find_writer(&self, block: &BlockHash, checksum: Option<u64>, roster_age: Duration) -> Option<EngineStart> {
        let mut stores = Vec::from_iter(self.writer(block).0);
        if let Some(others) = &self.others {
            let request = &WriterRequest(*block);
            let nodes = others.list(roster_age).await;
            let answers =
                join_all(nodes.iter().map(|node| others.call::<AskWriter>(node, request, WRITER_WITHIN))).await;
            stores.extend(answers.into_iter().filter_map(|answer| answer.ok()?.0));
        }
        if !stores.is_empty() {
            return author(stores, checksum);
        }
        // The writer's node may have stopped since it named the block.
        let notices = self.notices.all();
        notices.doubts.iter().find(|doubt| doubt.blocks.contains(&block.name())).map(|doubt| doubt.writer.clone())
    }
}
