//! Decides from a seed which reports are lost on their way.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_index::{Report, ReportAck, ReportForm};

/// Share of the calls with reports that are lost.
pub(crate) const SHARE: f64 = 0.01;

/// What happens to reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    None,
    /// Some reports arrive with their number, but without their changes.
    Unnoticed,
    /// Some reports are acknowledged but never arrive.
    Noticed,
    /// No report is answered.
    Cut,
    /// The next report is answered with the message that the node's grant is over.
    Fence,
}

/// What to do with one call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Delivery {
    Forward,
    /// Forward these reports instead.
    Replace(Vec<Report>),
    /// Answer without forwarding.
    Answer(Vec<ReportAck>),
    /// Neither forward nor answer.
    Unanswered,
}

/// Decides what happens to each call.
pub(crate) struct Faults {
    fault: Fault,
    dice: ChaCha8Rng,
}

impl Faults {
    pub(crate) fn new() -> Self {
        Self { fault: Fault::None, dice: ChaCha8Rng::seed_from_u64(4) }
    }

    pub(crate) fn set(&mut self, fault: Fault) {
        self.fault = fault;
    }

    pub(crate) fn delivery(&mut self, reports: &[Report]) -> Delivery {
        match self.fault {
            Fault::Cut => Delivery::Unanswered,
            Fault::Fence => {
                self.fault = Fault::None;
                Delivery::Answer(vec![ReportAck::Fenced; reports.len()])
            }
            Fault::Unnoticed if self.dice.random_bool(SHARE) => {
                Delivery::Replace(reports.iter().map(emptied).collect())
            }
            Fault::Noticed if self.dice.random_bool(SHARE) => {
                Delivery::Answer(reports.iter().map(|report| ReportAck::Applied { number: report.number }).collect())
            }
            _ => Delivery::Forward,
        }
    }
}

/// The report with its number, but without its changes. If it replaces partitions, that is dropped too: they must not
/// be replaced with nothing.
fn emptied(report: &Report) -> Report {
    let form = ReportForm { replaces: None, ..report.form };
    Report { form, changes: Vec::new(), ..report.clone() }
}

#[cfg(test)]
mod tests {
    use weft_index::{Change, PartitionId, Partitions};
    use weft_types::{Generation, HolderId, Incarnation, IndexKey};

    use super::*;

    fn report() -> Report {
        let first = PartitionId::new(0).unwrap();
        Report {
            holder: HolderId::new(1),
            generation: Generation::new(1),
            incarnation: Incarnation::new(1),
            number: 9,
            form: ReportForm { replaces: Partitions::new(first, first), continues: true },
            changes: vec![Change::Stored(IndexKey::from_bytes([0; 16]))],
        }
    }

    #[test]
    fn about_one_call_in_a_hundred_is_lost() {
        for fault in [Fault::Unnoticed, Fault::Noticed] {
            let mut faults = Faults::new();
            faults.set(fault);
            let lost: Vec<_> = (0..10_000)
                .map(|_| faults.delivery(&[report()]))
                .filter(|delivery| *delivery != Delivery::Forward)
                .collect();
            assert!((50..200).contains(&lost.len()), "{fault:?}: {}", lost.len());
            match (fault, &lost[0]) {
                (Fault::Unnoticed, Delivery::Replace(reports)) => {
                    let form = ReportForm { replaces: None, continues: true };
                    assert_eq!(reports[..], [Report { form, changes: vec![], ..report() }]);
                }
                (_, delivery) => assert_eq!(*delivery, Delivery::Answer(vec![ReportAck::Applied { number: 9 }])),
            }
        }
    }

    #[test]
    fn a_fence_is_told_once_and_a_cut_lasts() {
        let mut faults = Faults::new();
        faults.set(Fault::Fence);
        assert_eq!(faults.delivery(&[report()]), Delivery::Answer(vec![ReportAck::Fenced]));
        assert_eq!(faults.delivery(&[report()]), Delivery::Forward);
        faults.set(Fault::Cut);
        assert_eq!(
            [faults.delivery(&[report()]), faults.delivery(&[report()])],
            [Delivery::Unanswered, Delivery::Unanswered]
        );
    }
}
