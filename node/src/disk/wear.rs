//! The [`WriteBudget`] of all drives together, in real time. Placement spreads the writes by the drives' sizes.

use std::time::Instant;

use parking_lot::Mutex;
use weft_store::disk::{Supply, WriteBudget};

#[derive(Debug)]
pub(crate) struct Wear {
    state: Mutex<State>,
    /// The limit is a setting, and does not follow from the drives' sizes.
    pub(crate) is_set: bool,
    /// The balance when the node started.
    pub(crate) first_balance_days: f64,
}

#[derive(Debug)]
struct State {
    budget: WriteBudget,
    at: Instant,
    /// By drive; empty without a limit.
    bytes_per_day: Vec<u64>,
}

impl Wear {
    pub(super) fn new(budget: WriteBudget, bytes_per_day: Vec<u64>, is_set: bool) -> Self {
        let state = Mutex::new(State { budget, at: Instant::now(), bytes_per_day });
        Self { state, is_set, first_balance_days: budget.balance_days() }
    }

    /// The budget of the drives that are in use; `None` without a limit.
    pub(crate) fn bytes_per_day(&self) -> Option<u64> {
        self.state.lock().bytes_per_day.iter().copied().reduce(u64::saturating_add)
    }

    /// The budget as it is now.
    pub(crate) fn budget(&self) -> WriteBudget {
        let mut state = self.state.lock();
        let passed = std::mem::replace(&mut state.at, Instant::now()).elapsed();
        state.budget.pass(passed.as_secs_f64());
        state.budget
    }

    /// What is left once so many bytes are written.
    pub(super) fn supply_after(&self, bytes: u64) -> Supply {
        let Some(per_day) = self.bytes_per_day() else { return Supply::Ample };
        let mut budget = self.budget();
        budget.spend(bytes, per_day);
        budget.supply()
    }

    pub(super) fn spend(&self, bytes: u64) {
        if let Some(per_day) = self.bytes_per_day() {
            self.state.lock().budget.spend(bytes, per_day);
        }
    }

    /// The others do not take over the writes of a drive that is set aside.
    pub(super) fn remove(&self, drive: usize) {
        if let Some(bytes) = self.state.lock().bytes_per_day.get_mut(drive) {
            *bytes = 0;
        }
    }
}
