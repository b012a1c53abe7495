//! Tests of the judgement: who is blamed, and what engines are told.

use weft_types::Incarnation;

use super::*;
use crate::notices::{Doubt, Match, Mismatch};

fn engine(name: &str) -> EngineStart {
    EngineStart { endpoint: name.parse().unwrap(), incarnation: Incarnation::new(1) }
}

fn block(number: u8) -> BlockHash {
    BlockHash::from_bytes([number; 32])
}

#[derive(Default)]
struct Trial(NoticeSet);

impl Trial {
    fn mismatch(&mut self, by: &str, number: u8, writer: &str) -> &mut Self {
        let at_ms = self.0.mismatches.len() as u64;
        let writer = (!writer.is_empty()).then(|| engine(writer));
        self.0.mismatches.insert(Mismatch { at_ms, block: block(number), checksum: None, by: engine(by), writer });
        self
    }

    fn matches(&mut self, by: &str, number: u8) -> &mut Self {
        self.0.matches.insert(Match { at_ms: 0, block: block(number).name(), by: engine(by) });
        self
    }

    fn doubt(&mut self, writer: &str, number: u8) -> &mut Self {
        self.0.doubts.insert(Doubt { at_ms: 0, writer: engine(writer), blocks: vec![block(number).name()] });
        self
    }

    /// The numbers of the wrong, disputed and doubted blocks for an engine.
    fn told(&self, name: &str) -> [Vec<u8>; 3] {
        let Verdicts { wrong, disputed, doubted, .. } = Judgement::of(&self.0).verdicts(&engine(name));
        [wrong, disputed, doubted].map(|names| names.into_iter().map(|name| name.to_le_bytes()[0]).collect())
    }

    fn faults(&self) -> Vec<String> {
        let describe = |fault: Fault| match fault.standing {
            Standing::LoadsOnly(_) => format!("{} loads", fault.engine.endpoint),
            _ => format!("{} apart", fault.engine.endpoint),
        };
        Judgement::of(&self.0).faults.into_values().map(describe).collect()
    }
}

#[test]
fn one_mismatch_removes_a_block_only_for_its_finder() {
    let mut trial = Trial::default();
    trial.mismatch("a", 1, "f").doubt("f", 2).doubt("b", 3);
    assert_eq!(trial.told("a"), [vec![1], vec![], vec![2]]);
    assert_eq!(trial.told("b"), [vec![], vec![1], vec![2]]);
    trial.matches("f", 1).matches("f", 2);
    assert_eq!(trial.told("f"), [const { Vec::<u8>::new() }; 3]);
    assert_eq!(trial.told("b"), [vec![], vec![1], vec![2]], "a writer cannot vouch for itself");
    assert!(trial.faults().is_empty());
}

#[test]
fn a_second_engine_condemns_the_block_and_its_writer() {
    let mut trial = Trial::default();
    trial.mismatch("a", 1, "f").mismatch("b", 1, "f").doubt("f", 2).doubt("f", 3);
    assert_eq!((trial.told("c"), trial.faults()), ([vec![1], vec![], vec![2, 3]], vec!["f loads".to_owned()]));
    trial.mismatch("c", 2, "f").matches("c", 3).mismatch("f", 4, "a");
    assert_eq!(trial.told("d"), [vec![1, 2], vec![], vec![]]);
    let restarted = EngineStart { incarnation: Incarnation::new(2), ..engine("f") };
    assert_eq!(Judgement::of(&trial.0).verdicts(&restarted).standing, Standing::Trusted);
}

#[test]
fn mismatches_of_two_engines_with_different_blocks_point_to_their_writer() {
    assert_eq!(Trial::default().mismatch("a", 1, "f").mismatch("b", 2, "f").faults(), ["f loads"]);
    assert!(Trial::default().mismatch("a", 1, "f").mismatch("a", 2, "g").faults().is_empty());
}

#[test]
fn an_outvoted_verifier_removes_nothing() {
    let mut trial = Trial::default();
    for number in 0..200 {
        trial.mismatch("f", number, "a").doubt("a", number);
    }
    assert_eq!(trial.told("b")[0], [0; 0]);
    trial.matches("b", 7);
    assert_eq!((trial.told("c"), trial.faults()), (Default::default(), vec!["f apart".to_owned()]));
}

#[test]
fn a_restart_makes_no_second_witness() {
    let mut trial = Trial::default();
    let first = trial.mismatch("f", 1, "a").0.mismatches.first().unwrap().clone();
    trial
        .0
        .mismatches
        .insert(Mismatch { by: EngineStart { incarnation: Incarnation::new(2), ..engine("f") }, ..first });
    assert_eq!((trial.told("b"), trial.faults()), ([vec![], vec![1], vec![]], vec![]));
}

#[test]
fn a_replaced_pod_does_not_outvote_a_majority() {
    let mut trial = Trial::default();
    trial.mismatch("f", 1, "a").matches("b", 1).matches("c", 1).mismatch("g", 1, "a");
    assert_eq!(trial.faults(), ["f apart", "g apart"]);
    assert_eq!(trial.told("d")[0], [0; 0]);
}

#[test]
fn a_verdict_on_an_engine_ends_with_its_checks_and_one_on_a_block_stays() {
    let mut trial = Trial::default();
    trial.mismatch("a", 1, "f").mismatch("b", 1, "f").doubt("f", 2);
    trial.0.condemnations = Judgement::of(&trial.0).condemnations;
    let later = Trial(trial.0.checks_since(2));
    assert_eq!((later.told("c"), later.faults()), ([vec![1], vec![], vec![]], vec![]));
}

#[test]
fn an_unknown_writer_has_no_vote_until_it_checks() {
    let mut trial = Trial::default();
    assert!(trial.mismatch("a", 1, "").matches("f", 1).faults().is_empty());
    assert_eq!(trial.mismatch("b", 1, "").faults(), ["f loads"]);
}

#[test]
fn general_mismatches_end_the_sharing() {
    let mut split = Trial::default();
    split.mismatch("c", 1, "a").mismatch("d", 1, "a").matches("b", 1);
    assert_eq!(split.faults(), ["a apart", "b apart", "c apart", "d apart"]);
    let mut alone = Trial::default();
    assert!(alone.mismatch("a", 1, "f").mismatch("a", 2, "g").mismatch("a", 3, "h").faults().is_empty());
}

#[test]
fn an_engine_is_not_barred_for_finding_many_blocks_of_unknown_writers_wrong() {
    let mut trial = Trial::default();
    for number in 0..100 {
        trial.mismatch("a", number, "");
    }
    assert!(trial.faults().is_empty());
}

#[test]
fn a_block_stays_condemned_when_its_accusers_turn_faulty() {
    let mut trial = Trial::default();
    trial.mismatch("a", 1, "f").mismatch("b", 1, "f");
    trial.0.condemnations = Judgement::of(&trial.0).condemnations;
    trial.mismatch("a", 2, "c").matches("d", 2);
    assert_eq!(trial.told("c")[0], [1]);
}
