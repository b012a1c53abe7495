//! The deterministic simulation: metadata members, nodes and a router run in a single thread and in virtual time, with
//! a history that is drawn from a seed.
//!
//! ```text
//!  seed ─► history ─► World ─┬─ members: the real service, Raft, log and directory, each on a Disk that loses power
//!                            ├─ nodes: real outboxes over the real client          │ all over a Network whose messages
//!                            ├─ operators: the real client                         │ are lost, late, doubled or cut off
//!                            └─ a router: the real follower                        ┘
//!                              │
//!                              └─► invariants ─► EventLog, which is the same in every run of a seed
//! ```
//! # What makes it deterministic
//! There is one thread, and the clock only advances when all tasks wait. Every random number comes from the seed
//! (openraft's election timeouts, the client's jitter, the device's pauses, network faults and the history). Nothing
//! depends on the order of a hash map, and `select!` never picks at random between branches that are ready together.
//! openraft's tasks wake up in a fixed order (`metadata/src/runtime/ordered_watch.rs`).
//! `tests/sim/replays.rs` compares two runs of a seed.
//!
//! `docs/simulation.md` says how to run and replay it.
//!
//! # Absent on purpose
//! - QUIC and TLS (`transport/tests`), real files (`metadata`'s own tests), real processes (`tests/cluster`).

mod accounts;
mod event_log;
mod history;
mod invariants;
mod network_faults;
mod node;
mod world;

use std::sync::Arc;
use std::time::Duration;

use weft_metadata::testing::Simulation;

use crate::event_log::EventLog;
pub use crate::event_log::Judged;
pub use crate::world::Guards;
use crate::world::World;

/// Number of events in one run, which takes some twenty seconds of virtual time.
pub const STEPS: usize = 100;

/// Longest time that a group needs to form and elect a leader without faults.
const FORMED_WITHIN: Duration = Duration::from_secs(5);

/// Settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Seed of all random decisions.
    pub seed: u64,
    /// Number of events before all faults are mended and the invariants are checked.
    pub steps: usize,
    /// Enabled guards.
    pub guards: Guards,
}

/// Result of a run.
#[derive(Debug)]
pub struct Report {
    /// Violated invariants; empty if there are none.
    pub violations: Vec<String>,
    /// The event log, one line for each event.
    pub event_log: String,
    /// Hash of the event log, which is always the same for the same run.
    pub hash: u64,
    /// Number of account histories that were checked.
    pub judged: Judged,
}

impl Run {
    /// A full run of a seed with all guards.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        Self { seed, steps: STEPS, guards: Guards::default() }
    }

    /// Runs the simulation on this thread.
    ///
    /// # Panics
    /// The runtime cannot be created.
    #[must_use]
    pub fn run(self) -> Report {
        self.simulate(async |mut world: World, event_log: Arc<EventLog>| {
            history::run(&mut world, self.steps).await;
            if !event_log.is_violated() {
                world.settle_and_check().await;
            }
            Report {
                violations: event_log.violations(),
                event_log: event_log.text(),
                hash: event_log.hash(),
                judged: event_log.histories(),
            }
        })
    }

    /// Runs a fixed scenario instead of a history: a leader dies during a change of the group, and nobody requests that
    /// change again. Returns whether the change was completed, or `None` if it was over or forgotten when the leader
    /// died.
    ///
    /// # Panics
    /// The runtime cannot be created.
    #[must_use]
    pub fn abandon_change(self) -> Option<bool> {
        self.simulate(async |mut world: World, _| {
            world.pass(FORMED_WITHIN).await;
            match world.abandon_change().await {
                true => Some(world.ends_changes().await),
                false => None,
            }
        })
    }

    /// Runs a fixed scenario instead of a history: a leader adds a new member, which follows it, but the change is
    /// never committed. Then the next leader is asked to add the member. Returns whether that succeeds, or `None` if
    /// the first change was committed after all.
    ///
    /// # Panics
    /// The runtime cannot be created.
    #[must_use]
    pub fn strand_newcomer(self) -> Option<bool> {
        self.simulate(async |mut world: World, _| {
            world.pass(FORMED_WITHIN).await;
            match world.strand_newcomer().await {
                true => Some(world.changes_group().await),
                false => None,
            }
        })
    }

    fn simulate<T>(self, what: impl AsyncFnOnce(World, Arc<EventLog>) -> T) -> T {
        let _simulation = Simulation::begin(self.seed);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O needs nothing that can be missing");
        runtime.block_on(async {
            let event_log = Arc::new(EventLog::begin());
            let world = World::new(self.seed, self.guards, event_log.clone()).await;
            what(world, event_log).await
        })
    }

    /// Finds the shortest history of the same seed that still fails, by bisection.
    #[must_use]
    pub fn shrink(self) -> Self {
        let mut passes = 0;
        let mut fails = self.steps;
        while passes + 1 < fails {
            let steps = passes.midpoint(fails);
            match (Self { steps, ..self }).run().violations.is_empty() {
                true => passes = steps,
                false => fails = steps,
            }
        }
        Self { steps: fails, ..self }
    }
}
