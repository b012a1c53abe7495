//! Counter-tests: with a guard switched off, the simulation must find violations.

use weft_sim_tests::{Guards, Run};

/// Number of seeds that violate one of these invariants.
fn violating(guards: Guards, seeds: std::ops::Range<u64>, invariants: &[&str]) -> usize {
    let run = |seed| Run { guards, ..Run::of(seed) }.run();
    let says = |violation: &String| invariants.iter().any(|invariant| violation.contains(invariant));
    seeds.filter(|seed| run(*seed).violations.iter().any(says)).count()
}

#[test]
fn disks_that_do_not_sync_lose_acknowledged_data_or_are_refused() {
    let guards = Guards { disks_sync: false, ..Guards::default() };
    let lost = ["what is committed never changes", "no acknowledged fact is lost"];
    let run = |seed| Run { guards, ..Run::of(seed) }.run();
    let mut losing = 0;
    let mut refused = 0;
    for report in (0..25).map(run) {
        losing +=
            usize::from(report.violations.iter().any(|violation| lost.iter().any(|lost| violation.contains(lost))));
        refused += usize::from(report.event_log.contains("refuses its disk"));
    }
    assert!(losing + refused >= 5, "of 25 runs without syncs {losing} lost something and {refused} were found out");
}

#[test]
fn without_retransmission_the_index_stays_wrong() {
    // A comparison would correct the index, so switch that guard off, too.
    let guards = Guards { retransmit: false, compare: false, ..Guards::default() };
    let wrong = violating(guards, 0..10, &["the index equals the holdings once quiet"]);
    assert!(wrong >= 3, "of 10 runs without retransmission only {wrong} ended with a wrong index");
}

#[test]
fn without_comparisons_the_index_stays_wrong() {
    let guards = Guards { compare: false, ..Guards::default() };
    let wrong = violating(guards, 0..10, &["the index equals the holdings once quiet"]);
    assert!(wrong >= 3, "of 10 runs without comparisons only {wrong} ended with a wrong index");
}
