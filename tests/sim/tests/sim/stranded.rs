//! A new member may have followed a leader whose decision to add it was never committed. It then has a log, but belongs
//! to no group. The next leader adds it with that log.

use weft_sim_tests::Run;

#[test]
fn a_newcomer_that_followed_a_deposed_leader_is_taken_in_by_the_next() {
    let outcomes: Vec<bool> = (0..20).filter_map(|seed| Run::of(seed).strand_newcomer()).collect();
    assert!(outcomes.len() >= 5, "of 20 leaders only {} were deposed before it was agreed on", outcomes.len());
    assert!(outcomes.iter().all(|done| *done), "a newcomer stays out: {outcomes:?}");
}
