//! If a leader dies during a change of the group, the next leader completes the change, although nobody requests it
//! again.

use weft_sim_tests::Run;

#[test]
fn an_incomplete_change_of_a_dead_leader_is_completed() {
    let outcomes: Vec<bool> = (0..20).filter_map(|seed| Run::of(seed).abandon_change()).collect();
    assert!(outcomes.len() >= 5, "of 20 leaders only {} died during a change", outcomes.len());
    assert!(outcomes.iter().all(|ended| *ended), "a change stays incomplete: {outcomes:?}");
}
