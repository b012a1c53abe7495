//! Runs the histories of 50 fixed seeds, or of as many as `SEEDS` says. No invariant may be violated, and all events
//! that the histories are meant to cover must occur.
#![expect(clippy::disallowed_methods, reason = "`make sim` selects the seeds through the environment")]

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use weft_sim_tests::{Judged, Report, Run};

/// Number of seeds in `make test`.
const SEEDS: u64 = 50;

/// Most seeds that are tried until all of [`HAPPENS`] has occurred.
const SEEDS_MAX: u64 = 1000;

/// Parts of lines in the event log. Each has to occur in some run: an invariant that is never put to the test always
/// holds.
const HAPPENS: [&str; 16] = [
    "takes over a snapshot",
    "the group changes: CatchingUp",
    "done: Ask { add: Some(",
    "done: End(",
    "leadership was handed over to",
    "loses power",
    "is unknown",
    "compares its Host: Ok(Repairing)",
    "compares its Engine: Ok(Repairing)",
    "Replaced {",
    "Fenced",
    "Operated(Leased",
    "blocks asked",
    "no lease",
    "was not answered",
    "leases end",
];

/// One in this many account histories, and two more, may be undecided: a search that often gives up finds nothing.
const DECIDED_OF: u64 = 50;

/// Number of seeds between progress messages.
const PROGRESS_EVERY: u64 = 500;

/// Number of failed seeds after which no more are tried.
const FAILED_MAX: usize = 5;

/// Results of the seeds so far.
#[derive(Default)]
struct Sum {
    seeds: u64,
    failed: Vec<u64>,
    judged: Judged,
    /// Entries of [`HAPPENS`] that have occurred.
    happened: BTreeSet<&'static str>,
}

impl Sum {
    fn add(&mut self, seed: u64, outcome: Result<Report, String>) {
        self.seeds += 1;
        match outcome {
            Ok(Report { judged, event_log, .. }) => {
                self.judged.histories += judged.histories;
                self.judged.undecided += judged.undecided;
                self.happened.extend(HAPPENS.iter().filter(|what| event_log.contains(*what)));
            }
            Err(how) => {
                println!("{how}");
                self.failed.push(seed);
            }
        }
    }

    fn check(&self) {
        assert!(self.failed.is_empty(), "{self}");
        let max = 2 + self.judged.histories / DECIDED_OF;
        assert!(self.judged.undecided <= max, "too many are not decided: {self}");
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} seeds, ", self.seeds)?;
        match &self.failed[..] {
            [] => write!(f, "nothing violated")?,
            failed => write!(f, "{} FAILED: {failed:?}", failed.len())?,
        }
        let Judged { histories, undecided } = self.judged;
        write!(f, "; {histories} histories of accounts judged, {undecided} of them not decided")
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text}: a number expected")))
}

/// Runs one seed. If it fails, the error says how to replay it.
fn try_seed(seed: u64) -> Result<Report, String> {
    let mut run = Run::of(seed);
    if let Some(steps) = number("STEPS") {
        run.steps = usize::try_from(steps).expect("a number of steps");
    }
    let mut report = run.run();
    if report.violations.is_empty() {
        return Ok(report);
    }
    if number("STEPS").is_none() {
        run = run.shrink();
        report = run.run();
    }
    let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("seed-{seed}.log"));
    std::fs::write(&file, &report.event_log).expect("cargo makes this folder");
    Err(format!(
        "seed {seed} fails after {steps} steps: {violations:#?}\nwhat happened is in {file}\nreplay it with: make sim SEED={seed} STEPS={steps}",
        steps = run.steps,
        violations = report.violations,
        file = file.display(),
    ))
}

#[test]
fn nothing_that_must_hold_is_violated() {
    let sum = Mutex::new(Sum::default());
    if let Some(seed) = number("SEED") {
        sum.lock().add(seed, try_seed(seed));
    } else {
        let first = number("FROM").unwrap_or(0);
        let seeds = number("SEEDS");
        let end = first + seeds.unwrap_or(SEEDS_MAX);
        let next = AtomicU64::new(first);
        let is_enough = |seed, sum: &Sum| {
            let complete = seeds.is_none() && seed >= first + SEEDS && sum.happened.len() == HAPPENS.len();
            complete || seed >= end || sum.failed.len() >= FAILED_MAX
        };
        let work = || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if is_enough(seed, &sum.lock()) {
                    return;
                }
                let outcome = try_seed(seed);
                let mut sum = sum.lock();
                sum.add(seed, outcome);
                if sum.seeds.is_multiple_of(PROGRESS_EVERY) {
                    println!("{sum}");
                }
            }
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    }
    let sum = sum.into_inner();
    println!("{sum}");
    sum.check();
    if number("SEED").is_none() && number("SEEDS").is_none() {
        let never: Vec<_> = HAPPENS.iter().filter(|what| !sum.happened.contains(*what)).collect();
        assert!(never.is_empty(), "in no history: {never:?}");
    }
}
