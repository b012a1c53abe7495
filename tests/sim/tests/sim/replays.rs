//! Two runs of a seed do the same things at the same times, and have identical event logs.

use weft_sim_tests::Run;

#[test]
fn two_runs_of_a_seed_are_the_same() {
    for seed in 1000..1010 {
        let first = Run::of(seed).run();
        let second = Run::of(seed).run();
        let differs = first.event_log.lines().zip(second.event_log.lines()).find(|(first, second)| first != second);
        assert_eq!(first.hash, second.hash, "seed {seed}: {differs:#?}");
    }
}
