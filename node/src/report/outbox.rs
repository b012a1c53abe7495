//! Numbered reports of one holder, kept from the change until they are acknowledged. Pure state: no clock and no
//! socket.

use std::collections::VecDeque;

use weft_index::{Change, PartitionId, Partitions, Report, ReportAck, ReportForm};
use weft_types::{HolderGrant, IndexKey};

/// Most changes in one report: 4,096, about 66 KB. Larger reports would not be cheaper, and would delay those after
/// them.
pub(super) const CHANGES_PER_REPORT: usize = 4096;

/// Most reports waiting to be sent or acknowledged: 256, which is a million changes and 17 MB. A longer outage drops
/// them, and the blocks held are compared with those listed instead.
const REPORTS_MAX: usize = 256;

/// Repairs without effect double the number of turns in which a difference is ignored, up to this many times: at the
/// default of one turn per minute, up to about an hour.
const FUTILE_MAX: u32 = 6;

/// Consecutive answers without reports that were acknowledged, after which these count as lost: 10, which take two
/// seconds at five requests a second. A new leader may still have to apply a part of its log, which takes less.
const BEHIND_MAX: u32 = 10;

/// Reports of one holder.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Grant under which reports are made; `None` while a new one is needed.
    grant: Option<HolderGrant>,
    /// Unacknowledged reports, in order of their numbers.
    reports: VecDeque<Report>,
    /// Number of the newest report.
    last: u64,
    /// Highest number that was sent. Later reports can still grow.
    sent: u64,
    /// Most reports that may wait under this grant.
    max: usize,
    repair: Repair,
}

/// State of comparing the holder with the directory.
#[derive(Debug, Default)]
struct Repair {
    /// A comparison is due once all reports are acknowledged.
    wanted: bool,
    /// Number of blocks that the current repair has corrected; `None` if no repair is in progress.
    repaired: Option<u64>,
    /// Number of consecutive repairs without effect.
    futile: u32,
    /// Number of coming turns in which a difference is ignored.
    skip: u32,
    /// Number of consecutive answers that lacked acknowledged reports.
    behind: u32,
    /// Lower bound of the blocks that differed at the last comparison.
    differing: u64,
}

/// Effect of an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Answered {
    /// Number of reports that it acknowledges.
    pub(super) acknowledged: usize,
    /// Number of blocks that were corrected.
    pub(super) repaired: u64,
    /// A report is missing in metadata and no longer kept here: a resync begins.
    pub(super) gap: bool,
}

impl Outbox {
    /// Whether the holder needs a new grant before anything can be reported.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.grant.is_none()
    }

    /// Discards the grant and all reports. A new grant is needed.
    pub fn make_stale(&mut self) {
        *self = Self::default();
    }

    /// Starts over under a new grant, with a report of all blocks held.
    pub fn start(&mut self, grant: HolderGrant, held: impl IntoIterator<Item = IndexKey>) {
        *self = Self { grant: Some(grant), ..Self::default() };
        self.note_all(held.into_iter().map(Change::Stored));
    }

    /// Adds changes, in order, regardless of the limit.
    pub(super) fn note_all(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.make_reports(changes);
        self.max = self.reports.len() + REPORTS_MAX;
    }

    /// Adds changes, in order. Returns `true` if there are too many reports now, and a resync begins.
    pub fn note(&mut self, changes: impl IntoIterator<Item = Change>) -> bool {
        self.make_reports(changes);
        let overflowed = self.reports.len() > self.max;
        if overflowed {
            self.break_off();
        }
        overflowed
    }

    /// Drops all reports. Numbering continues with a report that says so, after which metadata accepts nothing older;
    /// once it is acknowledged, the blocks held are compared.
    pub fn break_off(&mut self) {
        if self.is_stale() {
            return;
        }
        self.reports.clear();
        self.push(ReportForm { replaces: None, continues: true }, Vec::new());
        self.max = REPORTS_MAX;
        self.repair = Repair { wanted: true, ..Repair::default() };
    }

    /// Requests a comparison.
    pub fn ask_comparison(&mut self) {
        self.repair.wanted = true;
    }

    /// The grant, and the number up to which everything is acknowledged, if a comparison is due and possible now.
    pub(super) fn reported(&self) -> Option<(HolderGrant, u64)> {
        let possible = self.repair.wanted && self.reports.is_empty();
        self.grant.clone().filter(|_| possible).map(|grant| (grant, self.last))
    }

    /// Records a comparison without differences.
    pub(super) fn found_same(&mut self) {
        self.repair = Repair::default();
    }

    /// Records that the directory lacks acknowledged reports. Returns `true` once they count as lost, and a resync
    /// begins.
    pub(super) fn found_behind(&mut self) -> bool {
        self.repair.behind += 1;
        let lost = self.repair.behind == BEHIND_MAX;
        if lost {
            self.break_off();
        }
        lost
    }

    /// Records that at least this many blocks differ. Returns `true` if they are to be corrected now.
    pub(super) fn found_different(&mut self, blocks: u64) -> bool {
        let repair = &mut self.repair;
        repair.behind = 0;
        repair.differing = blocks;
        if repair.repaired.take() == Some(0) {
            // The last repair had no effect, most likely because the directory is full. It is not repeated at once.
            repair.futile = (repair.futile + 1).min(FUTILE_MAX);
            repair.skip = (1 << repair.futile) - 1;
            repair.wanted = false;
        } else if repair.skip > 0 {
            repair.skip -= 1;
            repair.wanted = false;
        }
        repair.wanted
    }

    /// Replaces partitions (ascending) by the blocks held in them, and compares again afterwards.
    pub(super) fn replace(&mut self, partitions: &[PartitionId], mut keys: Vec<IndexKey>) {
        keys.sort_unstable();
        let mut keys = keys.into_iter().peekable();
        let mut partitions = partitions.iter().copied().peekable();
        while let Some(first) = partitions.next() {
            let mut last = first;
            let mut changes = Vec::new();
            loop {
                while let Some(key) = keys.next_if(|key| PartitionId::of(key) <= last) {
                    changes.push(Change::Stored(key));
                }
                let full = changes.len() >= CHANGES_PER_REPORT / 2
                    || usize::from(last.get() - first.get()) + 1 == Report::REPLACED_MAX;
                match partitions.next_if(|next| !full && next.get() == last.get() + 1) {
                    Some(next) => last = next,
                    None => break,
                }
            }
            // Blocks beyond the size of one report follow as changes.
            let rest = changes.split_off(changes.len().min(CHANGES_PER_REPORT));
            self.push(ReportForm { replaces: Partitions::new(first, last), continues: false }, changes);
            self.make_reports(rest);
        }
        self.max = self.reports.len() + REPORTS_MAX;
        self.repair.repaired = Some(0);
    }

    /// Lower bound of the blocks that differed at the last comparison.
    #[must_use]
    pub fn differing(&self) -> u64 {
        self.repair.differing
    }

    /// The first unacknowledged reports, with a total weight of at most `max`, and how many of them were sent before.
    pub fn next_batch(&mut self, max: usize) -> (Vec<Report>, usize) {
        let mut batch = Vec::new();
        let mut weight = 0;
        for report in &self.reports {
            weight += report.weight();
            if weight > max {
                break;
            }
            batch.push(report.clone());
        }
        let again = batch.iter().filter(|report| report.number <= self.sent).count();
        self.sent = batch.last().map_or(self.sent, |report| self.sent.max(report.number));
        (batch, again)
    }

    /// Processes the answer to one report.
    pub fn take_ack(&mut self, ack: ReportAck) -> Answered {
        let before = self.reports.len();
        let mut answered = Answered::default();
        match ack {
            ReportAck::Applied { number } | ReportAck::Replaced { number, .. } => {
                while self.reports.front().is_some_and(|report| report.number <= number) {
                    self.reports.pop_front();
                }
                answered.acknowledged = before - self.reports.len();
                if let ReportAck::Replaced { blocks, .. } = ack {
                    answered.repaired = u64::from(blocks);
                    self.repair.repaired = self.repair.repaired.map(|repaired| repaired + u64::from(blocks));
                }
            }
            // If the expected report is still kept, it is sent again. Otherwise, numbering continues with the reports
            // that are kept, and metadata accepts nothing older after them. Once all is acknowledged, the blocks held
            // are compared.
            ReportAck::Gap { expected } => {
                let continued = self.reports.front().is_some_and(|report| report.form.continues);
                if !continued && self.reports.front().is_none_or(|report| report.number > expected) {
                    match self.reports.front_mut() {
                        Some(front) => front.form.continues = true,
                        None => self.push(ReportForm { replaces: None, continues: true }, Vec::new()),
                    }
                    self.repair = Repair { wanted: true, ..Repair::default() };
                    answered.gap = true;
                }
            }
            ReportAck::Fenced => self.make_stale(),
        }
        answered
    }

    /// Number of unacknowledged reports.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.reports.len()
    }

    fn make_reports(&mut self, changes: impl IntoIterator<Item = Change>) {
        if self.is_stale() {
            return;
        }
        let mut changes = changes.into_iter().peekable();
        if let Some(last) = self.reports.back_mut()
            && last.number > self.sent
            && last.form.replaces.is_none()
        {
            let room = CHANGES_PER_REPORT.saturating_sub(last.changes.len());
            last.changes.extend(changes.by_ref().take(room));
        }
        while changes.peek().is_some() {
            let some = changes.by_ref().take(CHANGES_PER_REPORT).collect();
            self.push(ReportForm::default(), some);
        }
    }

    fn push(&mut self, form: ReportForm, changes: Vec<Change>) {
        let Some(HolderGrant { holder, generation, incarnation, .. }) = self.grant else { return };
        self.last += 1;
        self.reports.push_back(Report { holder, generation, incarnation, number: self.last, form, changes });
    }
}

#[cfg(test)]
mod tests {
    use weft_types::{Generation, HolderId, HolderKey, Incarnation, Tier};

    use super::*;

    fn grant(generation: u32) -> HolderGrant {
        HolderGrant {
            key: HolderKey::Node { node: "n".parse().unwrap(), tier: Tier::Host },
            holder: HolderId::new(3),
            generation: Generation::new(generation),
            incarnation: Incarnation::new(1),
        }
    }

    fn key(number: usize) -> IndexKey {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&(number as u64).to_le_bytes());
        IndexKey::from_bytes(bytes)
    }

    fn numbers(outbox: &mut Outbox) -> Vec<u64> {
        outbox.next_batch(usize::MAX).0.iter().map(|report| report.number).collect()
    }

    #[test]
    fn reports_are_numbered_and_kept_until_they_are_acknowledged() {
        let mut outbox = Outbox::default();
        assert!(outbox.is_stale());
        outbox.note([Change::Stored(key(0))]);
        assert_eq!(outbox.waiting(), 0, "nothing can be reported without a grant");
        outbox.start(grant(1), (0..CHANGES_PER_REPORT + 1).map(key));
        outbox.note([Change::Removed(key(0))]);
        let (reports, again) = outbox.next_batch(usize::MAX);
        let sizes: Vec<_> = reports.iter().map(|report| report.changes.len()).collect();
        assert_eq!(sizes, [CHANGES_PER_REPORT, 2], "a report that was not sent yet grows");
        assert_eq!((reports[1].number, reports[1].generation, again), (2, Generation::new(1), 0));
        outbox.note([Change::Removed(key(1))]);
        assert_eq!(outbox.take_ack(ReportAck::Applied { number: 1 }).acknowledged, 1);
        let (reports, again) = outbox.next_batch(usize::MAX);
        assert_eq!((reports[0].number, reports[1].number, again), (2, 3, 1), "2 was sent before");
        assert_eq!(outbox.take_ack(ReportAck::Applied { number: 3 }).acknowledged, 2);
        assert_eq!(outbox.waiting(), 0);
    }

    #[test]
    fn a_gap_is_filled_from_what_is_kept() {
        let mut outbox = Outbox::default();
        outbox.start(grant(1), []);
        for number in 0..3 {
            outbox.note([Change::Stored(key(number))]);
            numbers(&mut outbox);
        }
        assert_eq!(numbers(&mut outbox), [1, 2, 3]);
        outbox.take_ack(ReportAck::Applied { number: 1 });
        outbox.take_ack(ReportAck::Gap { expected: 2 });
        assert_eq!(numbers(&mut outbox), [2, 3]);
    }

    #[test]
    fn a_fenced_holder_starts_over_under_a_new_grant() {
        let mut outbox = Outbox::default();
        outbox.start(grant(1), [key(1)]);
        numbers(&mut outbox);
        outbox.take_ack(ReportAck::Fenced);
        assert!(outbox.is_stale() && numbers(&mut outbox).is_empty());
        outbox.break_off();
        assert!(numbers(&mut outbox).is_empty(), "nothing can be reported without a grant");
        outbox.start(grant(2), [key(7)]);
        let (reports, again) = outbox.next_batch(usize::MAX);
        assert_eq!((reports[0].number, reports[0].generation, again), (1, Generation::new(2), 0));
    }

    #[test]
    fn a_lost_report_is_skipped_and_leads_to_a_comparison() {
        let mut outbox = Outbox::default();
        outbox.start(grant(1), []);
        for number in 0..3 {
            outbox.note([Change::Stored(key(number))]);
            numbers(&mut outbox);
        }
        outbox.take_ack(ReportAck::Applied { number: 1 });
        assert_eq!(outbox.reported(), None);
        assert!(outbox.take_ack(ReportAck::Gap { expected: 1 }).gap, "1 is acknowledged and missing");
        assert!(!outbox.take_ack(ReportAck::Gap { expected: 1 }).gap, "the same gap, in the answer to the next report");
        outbox.note([Change::Removed(key(0))]);
        let (reports, _) = outbox.next_batch(usize::MAX);
        let sent: Vec<_> = reports.iter().map(|report| (report.number, report.form.continues)).collect();
        assert_eq!(sent, [(2, true), (3, false), (4, false)], "the kept reports continue after the gap");
        assert_eq!(outbox.reported(), None, "not acknowledged yet");
        outbox.take_ack(ReportAck::Applied { number: 4 });
        assert_eq!(outbox.reported(), Some((grant(1), 4)));
        outbox.found_same();
        assert_eq!(outbox.reported(), None, "compared");
    }

    #[test]
    fn reports_are_bounded_during_an_outage() {
        let mut outbox = Outbox::default();
        outbox.start(grant(1), (0..CHANGES_PER_REPORT * REPORTS_MAX * 2).map(key));
        assert_eq!(outbox.waiting(), 2 * REPORTS_MAX, "all held blocks are reported, regardless of the limit");
        for _ in 0..REPORTS_MAX {
            assert!(!outbox.note((0..CHANGES_PER_REPORT).map(|number| Change::Removed(key(number)))));
        }
        assert!(outbox.note([Change::Stored(key(0))]));
        assert_eq!(outbox.waiting(), 1, "dropped, except for the report that says so");
        assert!(!outbox.is_stale(), "the grant is still valid");
    }

    /// Key of block `number` in a partition.
    fn in_partition(partition: u16, number: u32) -> IndexKey {
        let mut bytes = [0; 16];
        bytes[..2].copy_from_slice(&(partition << 4).to_be_bytes());
        bytes[4..8].copy_from_slice(&number.to_be_bytes());
        IndexKey::from_bytes(bytes)
    }

    #[test]
    fn neighbouring_partitions_are_replaced_together_and_large_ones_continue_as_changes() {
        let mut outbox = Outbox::default();
        outbox.start(grant(1), []);
        outbox.ask_comparison();
        let partitions: Vec<_> = [3, 4, 5, 9, 20].map(|number| PartitionId::new(number).unwrap()).to_vec();
        let large = (0..CHANGES_PER_REPORT as u32 + 5).map(|number| in_partition(20, number));
        let keys = [in_partition(5, 1), in_partition(3, 2), in_partition(3, 1)].into_iter().chain(large).collect();
        outbox.replace(&partitions, keys);
        outbox.note([Change::Removed(in_partition(3, 1))]);
        let (reports, _) = outbox.next_batch(usize::MAX);
        let shape = |report: &Report| {
            let run = report.form.replaces.map(|run| (run.first().get(), run.last().get()));
            (run, report.changes.len())
        };
        let shapes: Vec<_> = reports.iter().map(shape).collect();
        let large = CHANGES_PER_REPORT;
        assert_eq!(shapes, [(Some((3, 5)), 3), (Some((9, 9)), 0), (Some((20, 20)), large), (None, 6)]);
        let all: Vec<_> = (0..300).map(|number| PartitionId::new(number).unwrap()).collect();
        let mut outbox = Outbox::default();
        outbox.start(grant(1), []);
        outbox.replace(&all, Vec::new());
        assert_eq!(outbox.waiting(), 3, "of 128 partitions at most");
    }

    #[test]
    fn a_repair_without_effect_is_not_tried_at_every_turn() {
        let mut outbox = Outbox::default();
        outbox.start(grant(1), []);
        let partition = [PartitionId::new(3).unwrap()];
        let mut repairs = Vec::new();
        for _turn in 0..8 {
            outbox.ask_comparison();
            let mut tries = 0;
            while outbox.reported().is_some() && outbox.found_different(1) {
                tries += 1;
                outbox.replace(&partition, vec![in_partition(3, 1)]);
                let last = outbox.next_batch(usize::MAX).0.last().unwrap().number;
                outbox.take_ack(ReportAck::Replaced { number: last, blocks: 0 });
            }
            repairs.push(tries);
        }
        assert_eq!(repairs, [1, 0, 1, 0, 0, 0, 1, 0]);
        assert_eq!(outbox.differing(), 1, "the difference is still shown");
    }
}
