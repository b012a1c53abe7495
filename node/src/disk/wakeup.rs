//! Wakes the drives' writers, and has them take turns at what the arenas offer.
//!
//! Writers that have nothing to write stand in line, and the first one divides the offers among all. So a drive that hangs
//! holds up no other.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Wakes the writer threads.
#[derive(Debug)]
pub(crate) struct Wakeup {
    state: Mutex<State>,
    /// By drive.
    changed: Vec<Condvar>,
}

#[derive(Debug, Default)]
struct State {
    line: VecDeque<usize>,
    /// The arenas may have something to offer.
    is_offered: bool,
    /// By drive: there may be blocks to write, or removals to record.
    has_work: Vec<bool>,
    is_stopped: bool,
}

/// What a writer that was woken has to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Duty {
    /// Take what the arenas offer.
    Offers,
    /// Only look after its own drive.
    Upkeep,
    Stop,
}

impl Wakeup {
    /// For so many drives.
    pub(crate) fn new(drives: usize) -> Self {
        let state = State { has_work: vec![false; drives], ..State::default() };
        Self { state: Mutex::new(state), changed: std::iter::repeat_with(Condvar::new).take(drives).collect() }
    }

    /// Wakes the writer whose turn it is: the arenas may have something to offer.
    pub(crate) fn wake(&self) {
        let mut state = self.state.lock();
        state.is_offered = true;
        if let Some(first) = state.line.front() {
            self.changed[*first].notify_one();
        }
    }

    /// Wakes all writers, to look after their drives.
    pub(super) fn wake_all(&self) {
        self.state.lock().has_work.fill(true);
        self.notify_all();
    }

    pub(super) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.notify_all();
    }

    /// Joins the line, and waits until woken, or for `at_most`.
    pub(super) fn wait(&self, drive: usize, at_most: Duration) -> Duty {
        let mut state = self.state.lock();
        if !state.line.contains(&drive) {
            state.line.push_back(drive);
        }
        let is_first = |state: &State| state.line.front() == Some(&drive);
        let is_due = |state: &State| state.is_stopped || state.has_work[drive] || state.is_offered && is_first(state);
        self.changed[drive].wait_while_for(&mut state, |state| !is_due(state), at_most);
        state.has_work[drive] = false;
        if state.is_stopped {
            return Duty::Stop;
        }
        if !is_first(&state) {
            return Duty::Upkeep;
        }
        state.is_offered = false;
        Duty::Offers
    }

    /// Leaves the line, before a call to the device: the next writer goes on meanwhile.
    pub(super) fn leave(&self, drive: usize) {
        self.state.lock().line.retain(|other| *other != drive);
        self.wake();
    }

    /// Waits for the whole `time` outside the line, unless stopped.
    pub(super) fn pause(&self, drive: usize, time: Duration) {
        self.leave(drive);
        let until = Instant::now() + time;
        self.changed[drive].wait_while_until(&mut self.state.lock(), |state| !state.is_stopped, until);
    }

    fn notify_all(&self) {
        for changed in &self.changed {
            changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_take_turns_and_one_that_is_busy_is_passed_over() {
        let wakeup = Wakeup::new(3);
        let first = |drives: &[usize]| {
            let duties = drives.iter().map(|drive| (*drive, wakeup.wait(*drive, Duration::ZERO)));
            duties.filter(|(_, duty)| *duty == Duty::Offers).map(|(drive, _)| drive).collect::<Vec<_>>()
        };
        assert_eq!(first(&[0, 1, 2]), [0]);
        wakeup.leave(0);
        for next in [1, 2, 1] {
            assert_eq!(first(&[1, 2]), [next], "0 hangs");
            wakeup.leave(next);
        }
    }
}
